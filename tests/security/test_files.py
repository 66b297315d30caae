"""The commands that write certificates and keys, and the files that name them."""

from __future__ import annotations

import os
import stat
from importlib.metadata import requires
from types import SimpleNamespace

import pytest

from raft import Credentials, NodeCredentials
from raft.blocking import BlockingClient
from raft.cli.main import run
from raft.config import read_config
from raft.errors import BadConfiguration
from raft.node.settings import OLDEST_TWISTED, NodeSettings, check_settings
from raft.security.access import read_access
from raft.security.certificates import read_certificates
from raft.security.private_files import write_private
from raft.transport.tls.node_side import NodeContexts

HASH = f"sha256:{'0' * 64}"


@pytest.fixture
def demo(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert run(["init", "demo", "--tls"]) == 0
    return tmp_path / "demo"


@pytest.mark.parametrize("umask", [0, 0o77])
def test_init_writes_private_files_that_nodes_accept(tmp_path, umask):
    before = os.umask(umask)
    try:
        for more in ([], ["--join", "4"]):
            assert run(["init", str(tmp_path), "--tls", "--host", "db.example", *more]) == 0
    finally:
        os.umask(before)
    assert stat.S_IMODE((tmp_path / "tls").stat().st_mode) == 0o700
    assert {stat.S_IMODE(each.stat().st_mode) for each in tmp_path.glob("tls/*")} == {0o600}
    for id in ("node1", "node4"):
        config = read_config(tmp_path / f"{id}.toml")
        assert not config.listen.allow_plaintext
        assert "db.example" in NodeContexts.read(config.credentials, id).first_to_end.hosts


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another group")
def test_root_leaves_a_secret_readable_for_the_node_s_group(tmp_path, capsys):
    words = ["keys", "new", str(path := tmp_path / "data.keys")]
    assert run(words) == 0
    os.chown(path, 0, 65534)
    path.chmod(0o644)
    assert run(words) == 1
    assert "run: chmod 640" in capsys.readouterr().err
    path.chmod(0o640)
    assert run(words) == 0
    assert (path.stat().st_gid, stat.S_IMODE(path.stat().st_mode)) == (65534, 0o640)


def test_a_chain_in_the_wrong_order_is_not_called_a_wrong_key(demo):
    path = demo / "tls/node1.pem"
    path.write_bytes((demo / "tls/authorities.pem").read_bytes() + path.read_bytes())
    with pytest.raises(BadConfiguration, match="certificate 2 of the chain; put that one first"):
        NodeContexts.read(read_config(demo / "node1.toml").credentials, "node1")


def test_renew_keeps_names_and_life_and_a_rollover_waits_for_it(demo):
    run("certs issue demo peer/n --host ::1 --days 7".split())
    (before,) = read_certificates(demo / "tls/n.pem")
    run("certs renew demo".split())
    assert read_certificates(demo / "tls/n.pem") == [before]
    steps = ("rollover", "rollover --finish", "renew", "rollover --finish")
    assert [run(f"certs {step} demo".split()) for step in steps] == [0, 1, 0, 0]
    (after,), (root,) = (read_certificates(demo / f"tls/{n}.pem") for n in ("n", "authorities"))
    after.parsed.verify_directly_issued_by(root.parsed)
    assert after.names == before.names
    assert after.ends_at - after.begins_at == before.ends_at - before.begins_at


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("certs init demo --cluster demo", "already exists"),
        ("certs init other admin --cluster demo", "that name is taken"),
        ("certs init other --cluster a/b", "is not a valid name"),
        ("certs issue demo admin/authority", "already exists"),
        ("certs issue demo root/x", "write ROLE/ID"),
        ("certs issue demo peer/../x", "write ROLE/ID"),
        ("certs issue demo peer/x --host a:1", "without a port"),
        ("certs issue . peer/x", "raft certs init"),
        ("certs show demo/node1.toml", "no readable certificate"),
        ("certs token peer/x t", "needs a certificate"),
        ("certs token reader/x no/t", "is not a directory"),
        ("keys new demo/tls/admin.pem", "64 hexadecimal digits"),
        ("keys rewrite -c demo/node1.toml", "is not a data directory"),
        ("init demo --join 4 --tls --cluster other", "--cluster demo"),
        ("init other --tls --allow-plaintext", "give only one"),
    ],
)
def test_a_wrong_command_changes_nothing_and_says_why(demo, capsys, command, said):
    def files():
        return {path: path.read_bytes() for path in demo.parent.rglob("*") if path.is_file()}

    before = files()
    assert run(command.split())
    assert said in capsys.readouterr().err
    assert files() == before


@pytest.mark.parametrize(
    ("lines", "said"),
    [
        ('authority = "x"', "did you mean authorities"),
        ("minimum = 1.2", "write it in quotes"),
        ('key = "-----BEGIN secret"', "put it into a file"),
        ("[encryption]", "either key_file or key_command"),
        ('[encryption]\nkey_file = "node1.toml"', "chmod 600"),
        ('[encryption]\nkey_command = "cat x"', "a list of strings"),
        ('[encryption]\nkey_command = ["./none"]', "cannot be run"),
        ('[encryption]\nkey_command = ["false"]', "ended with code 1"),
        ('[encryption]\nkey_command = ["true"]', "provides no key"),
        ('[encryption]\nkey_command = ["echo", "secret"]', "line 1: a key has"),
    ],
)
def test_mistakes_in_the_tables_are_named(demo, lines, said):
    path = demo / "node1.toml"
    path.write_text(path.read_text().replace('# access = "access.toml"', lines))
    with pytest.raises(BadConfiguration, match=f"node1.toml: .*{said}"):
        read_config(path).read_keys()


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("deny = []", "no such key"),
        ('denied = "writer/x"', "expected a list"),
        ('denied = ["x"]', "write ROLE/ID"),
        ('[tokens]\ndenied = ["writer/x"]', "above the first table"),
        (f'[tokens]\nwriter/x = "{HASH}"', "put names in quotes"),
        (f'[tokens]\n"peer/x" = "{HASH}"', "give it a certificate"),
        (f'[tokens]\n"reader/x" = ["{HASH}"]\n"admin/x" = "{HASH}"', "appears twice"),
        ('[names]\nhost = "peer/x"', "must begin with dns:"),
    ],
)
def test_mistakes_in_the_access_file_are_named(tmp_path, text, said):
    write_private(tmp_path / "access.toml", text.encode())
    with pytest.raises(BadConfiguration, match=f"access.toml: .*{said}"):
        read_access(str(tmp_path / "access.toml"), "demo")


def test_a_planted_link_gets_no_key(demo):
    (demo / "tls/shop.pem").symlink_to(demo / "elsewhere")
    assert run("certs issue demo writer/shop".split()) == 1
    assert not (demo / "elsewhere").exists()


def test_an_old_twisted_is_refused_by_pip_and_by_a_node(monkeypatch):
    assert "twisted[tls]>={}.{}".format(*OLDEST_TWISTED) in requires("txraft")
    monkeypatch.setattr("twisted.version", SimpleNamespace(major=24, minor=3))
    with pytest.raises(BadConfiguration, match="too old; run: pip install"):
        check_settings(NodeSettings("a", "a-data", "127.0.0.1:0"))


def test_a_trusted_file_may_not_expose_the_key_of_a_ca(demo):
    trusted = demo / "tls/authorities.pem"
    trusted.write_bytes((demo / "tls/authority.pem").read_bytes())
    trusted.chmod(0o644)
    own = demo / "tls/node1.pem"
    with pytest.raises(BadConfiguration, match=r"as in authorities\.pem"):
        NodeContexts.read(NodeCredentials(own), "node1")
    with pytest.raises(BadConfiguration, match=r"as in authorities\.pem"):
        BlockingClient("127.0.0.1:1", tls=Credentials(own))
    trusted.chmod(0o600)
    assert NodeContexts.read(NodeCredentials(own), "node1").trusts
