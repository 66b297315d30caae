"""`raft init`, and how the `raft` command speaks when something is wrong."""

from __future__ import annotations

import os
import re
import stat
import subprocess
import sys
import tomllib
from importlib.util import find_spec
from pathlib import Path

import attrs
import click
import pytest

from raft.cli import main as cli
from raft.cli.all_nodes import Row
from raft.cli.status import _print_problems
from raft.config import read_config
from raft.config.tables import LimitsTable, ListenTable, NodeTable, TimingsTable
from raft.errors import BadConfiguration, InvariantViolated, NotLeader
from raft.ops.problems import problems

MACHINE = """
from zope.interface import implementer
from raft.interfaces import IStateMachine

@implementer(IStateMachine)
class Machine:
    def apply(self, command, context): ...
    def query(self, query): ...
    def snapshot(self): ...
    def restore(self, chunks): ...
"""


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the files name a machine that is surely there."""
    (tmp_path / "init_machines.py").write_text(MACHINE)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.delitem(sys.modules, "init_machines", raising=False)


def init(directory: Path, *options: str) -> int:
    return cli.run(["init", str(directory), "--machine", "init_machines:Machine", *options])


def test_every_file_is_valid_and_all_found_the_same_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """M8: started at once, the nodes agree on the cluster's id and first configuration."""
    assert init(tmp_path / "demo") == 0
    paths = sorted((tmp_path / "demo").iterdir())
    assert [path.name for path in paths] == ["node1.toml", "node2.toml", "node3.toml"]
    configs = [read_config(path) for path in paths]
    assert len({config.cluster_id for config in configs}) == 1
    assert len({config.first_configuration for config in configs}) == 1
    assert [config.node.id for config in configs] == ["node1", "node2", "node3"]
    assert len({config.node.data_directory for config in configs}) == 3
    assert all(config.warnings == () for config in configs)
    out = capsys.readouterr().out
    for path in paths:
        assert f"twistd -n --pidfile= raft --config {path}\n" in out


@pytest.mark.parametrize(
    ("installed", "path", "is_named"),
    [
        (["my tool"], "my tool", True),
        (["my tool"], "other", False),
        (["my tool", "other"], "other", False),
        (["other"], "other", True),
    ],
    ids=["activated", "pipx", "another twistd", "no virtual environment"],
)
def test_commands_run_the_twistd_of_this_installation(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    installed: list[str],
    path: str,
    is_named: bool,
) -> None:
    for directory in installed:
        (tmp_path / directory).mkdir()
        (tmp_path / directory / "twistd").touch(0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "my tool" / "python"))
    monkeypatch.setenv("PATH", str(tmp_path / path))
    word = "twistd" if is_named else f"'{tmp_path}/my tool/twistd'"
    start = f"    {word} -n --pidfile= raft --config "
    assert init(tmp_path) == 0
    assert start in capsys.readouterr().out
    assert start in (tmp_path / "node1.toml").read_text()
    stopped = {"id": "node1", "role": "stopped", "failure": ""}
    _print_problems([Row("a:1", id="node1", status=stopped | {"problems": problems(stopped)})])
    assert f"{start}node1.toml\n" in capsys.readouterr().out


def test_nodes_at_ipv6_addresses_listen_there(tmp_path: Path) -> None:
    """Twisted's `tcp:PORT` listens on IPv4 alone, and the cluster would never come up."""
    hosts = ("--host", "fd99::1", "--host", "[fd99::2]", "--host", "10.0.0.3")
    assert init(tmp_path / "demo", *hosts, "--allow-plaintext") == 0
    configs = [read_config(path) for path in sorted((tmp_path / "demo").iterdir())]
    assert [each.listen.peers for each in configs] == ["tcp6:7001", "tcp6:7001", "tcp:7001"]
    assert [each.listen.clients for each in configs] == ["tcp6:8001", "tcp6:8001", "tcp:8001"]
    assert configs[1].advertise.peers == "tcp:fd99\\:\\:2:7001"
    assert all(config.warnings == () for config in configs)


def test_a_node_that_joins_founds_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It has the ports that it would have had from the beginning, and no first members."""
    assert init(tmp_path / "demo") == 0
    assert init(tmp_path / "demo", "--join", "4") == 0
    assert "raft join --config" in capsys.readouterr().out
    assert len(list((tmp_path / "demo").iterdir())) == 4
    config = read_config(tmp_path / "demo" / "node4.toml")
    assert (config.node.id, config.members, config.cluster_id) == ("node4", (), None)
    assert config.advertise.peers == "tcp:127.0.0.1:7004"
    assert config.advertise.clients == "tcp:127.0.0.1:8004"
    assert config.warnings == ()
    own = ("--join", "5", "--cluster", "demo", "--host", "10.0.0.5", "--allow-plaintext")
    assert init(tmp_path / "own", *own) == 0
    text = (tmp_path / "own" / "node5.toml").read_text()
    assert 'peers = "tcp:7001"' in text
    assert "allow_plaintext = true" in text
    two = (*own, "--host", "10.0.0.6")
    assert init(tmp_path / "two", *two) == 2
    assert "give --host once" in capsys.readouterr().err


@pytest.mark.parametrize(("host", "port"), [("127.0.0.1", 4004), ("db.example", 4001)])
def test_a_node_that_joins_is_like_the_others_unless_told_otherwise(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], host: str, port: int
) -> None:
    def joined(number: int, *more: str) -> tuple[object, ...]:
        assert cli.run(["init", str(tmp_path), "--join", str(number), "--host", host, *more]) == 0
        made = read_config(tmp_path / f"node{number}.toml")
        return made.node.cluster, made.node.machine, bool(made.credentials), made.advertise.peers

    hosts = [] if host == "127.0.0.1" else [f"--host={name}.example" for name in "abc"]
    first = "--cluster orders --machine sqlite --base-port 4000 --tls".split()
    assert init(tmp_path, *first, *hosts) == 0
    (tmp_path / "node1.toml").unlink()
    assert joined(4) == ("orders", "sqlite", True, f"tcp:{host}:{port}")
    assert (tmp_path / "tls" / "node4.pem").exists()
    assert joined(5, "--machine", "kv", "--allow-plaintext")[:3] == ("orders", "kv", False)
    (tmp_path / "node1.toml").write_text("[")
    assert joined(6, "--allow-plaintext", "--cluster", "orders")[:2] == ("orders", "kv")
    assert "cannot copy settings from" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("theirs", "host", "own"),
    [
        ("/srv/node1/raft", "d.example", "/srv/node4/raft"),
        ("/var/lib/raft", "d.example", "/var/lib/raft"),
        ("/srv/node10", "a.example", "/srv/node4-data"),
    ],
)
def test_a_node_that_joins_other_hosts_needs_its_host_and_follows_their_settings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], theirs: str, host: str, own: str
) -> None:
    assert init(tmp_path, "--tls", *(f"--host={name}.example" for name in "abc")) == 0
    first = tmp_path / "node1.toml"
    text = first.read_text().replace("node1-data", theirs).replace("# forward = f", "forward = f")
    text = text.replace("[limits]", "[limits]\ncommand_bytes = 9000")
    text = text.replace("[timings]", "[timings]\nelection_timeout = 1.5")
    text = text.replace("# access = ", "access = ")
    first.write_text(text.replace("# http_api = false", "http_api = true"))
    assert init(tmp_path, "--join", "4") == 2
    assert "give the new node's --host" in capsys.readouterr().err
    assert init(tmp_path, "--join", "4", "--host", host) == 0
    assert "from node1.toml" not in capsys.readouterr().err
    made = read_config(tmp_path / "node4.toml")
    assert made.listen.http_api
    assert (made.node.data_directory, made.node.forward) == (Path(own), False)
    assert (made.limits.command_bytes, made.timings.election_timeout) == (9000, 1.5)
    assert '\naccess = "access.toml"\n' in (tmp_path / "node4.toml").read_text()


HOSTS = tuple(f"--host=db{number}.example" for number in (1, 2, 3))


def set_key(directory: Path, name: str, value: str, numbers: str = "123") -> None:
    """Set the key `name` in the nodes' files, or remove it. `@` stands for the node's number."""
    table, key = name.split(".")
    for number in numbers:
        path = directory / f"node{number}.toml"
        head, _, rest = path.read_text().partition(f"\n[{table}]\n")
        own, _, later = re.sub(r"(?m)^(?=\[)", "\0", rest, count=1).partition("\0")
        line = f"{key} = {value.replace('@', number)}\n" if value else ""
        own = re.sub(rf"(?m)^{key} = .*\n", "", own)
        path.write_text(f"{head}\n[{table}]\n{line}{own}{later}")


TAKEN_OVER = {
    "node.data_directory": '"/srv/node@"',
    "node.forward": "true",
    "node.repair": "true",
    "node.upgrades": '"manual"',
    "node.log_tracebacks": "false",
    "listen.http": '"tcp:9100"',
    "listen.http_hosts": '["raft.example", "db@.example", "node@.internal"]',
    "listen.http_api": "true",
    "tls.authorities": '"/etc/ca.pem"',
    "tls.client_authorities": '"/etc/Clients.pem"',
    "tls.access": '"access.toml"',
    "tls.minimum": '"1.2"',
    **{f"timings.{key.name}": "2.5" for key in attrs.fields(TimingsTable)},
    **{f"limits.{key.name}": "100000" for key in attrs.fields(LimitsTable)},
    "timings.heartbeat": "0.5",
    "limits.snapshot_factor": "2",
    "limits.long_queries": "3",
}


def test_a_node_that_joins_takes_over_the_settings_of_the_cluster(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert init(tmp_path, "--tls", *HOSTS) == 0
    for name, value in TAKEN_OVER.items():
        set_key(tmp_path, name, value)
    assert init(tmp_path, "--join", "4", "--host", "db4.example") == 0
    assert capsys.readouterr().err == ""
    made = tomllib.loads((tmp_path / "node4.toml").read_text())
    for name, value in TAKEN_OVER.items():
        table, key = name.split(".")
        assert made[table][key] == tomllib.loads(f"it = {value.replace('@', '4')}")["it"], name


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("node.machine_path", '"/opt/secret"'),
        ("node.priority", "100"),
        ("listen.peers", '"tcp:7001:interface=10.0.0.@"'),
        ("listen.clients", '"tcp:2379"'),
        ("listen.http", '"tcp:9001:interface=10.0.0.@"'),
        ("listen.http", '"unix:/run/secret"'),
        ("listen.allow_plaintext", "true"),
        ("advertise.peers", '"db@.example:17001"'),
        ("advertise.clients", '"public@.example:8001"'),
        ("tls.certificate", '"/etc/secret@.pem"'),
        ("tls.key", '"/etc/secret@.key"'),
        ("encryption.key_file", '"secret.keys"'),
        ("encryption.key_command", '["fetch", "--token", "secret"]'),
    ],
)
def test_a_setting_of_one_node_is_named_without_its_value(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], name: str, value: str
) -> None:
    assert init(tmp_path, "--tls", *HOSTS) == 0
    set_key(tmp_path, name, value)
    assert init(tmp_path, "--join", "4", "--host", "db4.example") == 0
    out, err = capsys.readouterr()
    assert f"differs from node1.toml, node2.toml, node3.toml in {name}; check" in err
    assert ("until you add [encryption]" in err) == name.startswith("encryption")
    assert "secret" not in out + err + (tmp_path / "node4.toml").read_text()


def test_files_that_disagree_are_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """A default that is written out is no difference."""
    assert init(tmp_path, "--nodes", "4") == 0
    set_key(tmp_path, "timings.election_timeout", "2", "13")
    set_key(tmp_path, "node.forward", "true", "2")
    set_key(tmp_path, "node.repair", "false", "3")
    set_key(tmp_path, "encryption.key_command", "secret", "4")
    assert init(tmp_path, "--join", "5") == 0
    invalid, different = capsys.readouterr().err.splitlines()
    assert invalid.endswith("node4.toml is unreadable or invalid, and is not compared")
    assert "from node2.toml in node.forward, timings.election_timeout; check" in different
    assert read_config(tmp_path / "node5.toml").timings.election_timeout == 2


@pytest.mark.parametrize(
    ("hosts", "theirs", "own"),
    [
        (HOSTS, '"tcp:9001"', "tcp:9001"),
        (HOSTS, "", None),
        ((), '"0.0.0.0:950@"', "tcp:9504:interface=0.0.0.0"),
    ],
)
def test_a_node_that_joins_follows_in_plaintext_and_in_its_http_port(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    hosts: tuple[str, ...],
    theirs: str,
    own: str | None,
) -> None:
    assert init(tmp_path, "--allow-plaintext", *hosts) == 0
    set_key(tmp_path, "listen.allow_plaintext", "true")
    set_key(tmp_path, "listen.http", theirs)
    assert init(tmp_path, "--join", "4", *(["--host=db4.example"] if hosts else [])) == 0
    assert capsys.readouterr().err == ""
    listen = read_config(tmp_path / "node4.toml").listen
    assert (listen.http, listen.allow_plaintext) == (own, True)


def test_the_file_of_another_host_is_complete_without_its_members(tmp_path: Path) -> None:
    assert init(tmp_path, "--tls", *(f"--host={name}.example" for name in "abc")) == 0
    path = tmp_path / "node2.toml"
    assert read_config(path).warnings == ()
    path.write_text(path.read_text().partition("\n[[members]]")[0])
    assert read_config(path).advertise.clients == "tcp:b.example:8001"


def test_the_commented_defaults_are_the_defaults(tmp_path: Path) -> None:
    """Taking every "# " off a setting changes nothing."""
    init(tmp_path / "demo")
    path = tmp_path / "demo" / "node1.toml"
    before = read_config(path)
    text, count = re.subn(r"^# (?=\[advertise\]|\w+ = )", "", path.read_text(), flags=re.MULTILINE)
    assert count >= 28
    path.write_text(text)
    assert read_config(path) == before


def test_every_key_of_the_tables_is_in_the_file_with_its_help(tmp_path: Path) -> None:
    init(tmp_path)
    text = (tmp_path / "node1.toml").read_text()
    comments = " ".join(text.replace("\n# ", " ").split())
    for table in (NodeTable, ListenTable, TimingsTable, LimitsTable):
        for key in attrs.fields(table):
            assert re.search(rf"(?m)^(# )?{key.name} (= |\(not set\))", text), key.name
            assert key.metadata["help"].replace("`", "") in comments


def test_nothing_is_overwritten_and_nothing_else_is_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "node3.toml").symlink_to("nowhere")
    assert init(tmp_path) == 1
    assert "node3.toml already exists; choose another directory" in capsys.readouterr().err
    assert not list(tmp_path.glob("node[12].toml"))


def test_others_may_not_write_the_files_whatever_the_umask(tmp_path: Path) -> None:
    before = os.umask(0)
    try:
        init(tmp_path / "demo")
    finally:
        os.umask(before)
    mode = (tmp_path / "demo" / "node1.toml").stat().st_mode
    assert stat.S_IMODE(mode) == 0o644


def test_nodes_on_hosts_of_their_own_have_the_same_ports(tmp_path: Path) -> None:
    hosts = ["--host", "10.0.0.1", "--host", "10.0.0.2", "--host", "db.example"]
    assert init(tmp_path / "demo", *hosts, "--allow-plaintext", "--base-port", "4000") == 0
    config = read_config(tmp_path / "demo" / "node3.toml")
    assert config.listen.peers == "tcp:4001"
    assert config.listen.allow_plaintext
    assert config.listen.http == "tcp:6001:interface=127.0.0.1"
    assert [member.peers for member in config.members] == [
        "tcp:10.0.0.1:4001",
        "tcp:10.0.0.2:4001",
        "tcp:db.example:4001",
    ]


def test_an_ipv6_loopback_needs_no_leave(tmp_path: Path) -> None:
    assert init(tmp_path / "demo", "--host", "::1") == 0
    config = read_config(tmp_path / "demo" / "node1.toml")
    assert config.listen.peers == r"tcp:7001:interface=\:\:1"
    assert config.advertise.peers == r"tcp:\:\:1:7001"


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--host", "10.0.0.1"], "give --allow-plaintext on a network that you trust"),
        (["--host", "::1", "--host", "127.0.0.1"], "--host is given 2 times for 3 nodes"),
        (["--base-port", "63999"], "--base-port 63999 would need port 66002"),
        (["--nodes", "0"], "0 is not in the range"),
        (["--nodes", "many"], "'many' is not a valid integer range"),
        (["--bogus"], "--bogus"),
    ],
)
def test_a_wrong_command_line_is_one_line_and_exit_code_2(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: list[str], said: str
) -> None:
    assert init(tmp_path / "demo", *options) == 2
    err = capsys.readouterr().err
    assert err.startswith("raft: ")
    assert said in err
    assert err.count("\n") == 1
    assert not (tmp_path / "demo").exists()


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (["--machine", "no_such_module_at_all:Machine"], "node.machine: cannot import no_such"),
        (["--cluster", "a b"], "node.cluster: expected a name"),
        (["--host", "a b", "--allow-plaintext"], "there is a space in it"),
    ],
)
def test_what_no_node_would_accept_is_not_written(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: list[str], said: str
) -> None:
    assert init(tmp_path / "demo", *options) == 1
    err = capsys.readouterr().err
    assert err.count("\n") == 1
    assert said in err
    assert not (tmp_path / "demo").exists()


def test_a_directory_that_cannot_be_made_is_one_line_and_exit_code_1(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "file").write_text("")
    assert init(tmp_path / "file" / "demo") == 1
    assert capsys.readouterr().err.startswith("raft: ")


def test_an_unknown_subcommand_is_exit_code_2(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["bogus"]) == 2
    assert "No such command" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("error", "code", "said"),
    [
        (BadConfiguration("node.toml: no"), 1, "raft: node.toml: no\n"),
        (NotLeader("n2", "tcp:db:8001"), 1, "raft: Not the leader: the leader is n2"),
        (OSError(2, "No such file", "x"), 1, "raft: [Errno 2] No such file: 'x'\n"),
        (click.ClickException("of two\nlines"), 1, "raft: of two lines\n"),
    ],
)
def test_whatever_a_subcommand_raises_is_one_line(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    error: BaseException,
    code: int,
    said: str,
) -> None:
    @click.command()
    def fails() -> None:
        raise error

    monkeypatch.setattr("raft.cli.init.init", fails)
    assert cli.run(["init"]) == code
    err = capsys.readouterr().err
    assert err.startswith(said)
    assert err.count("\n") == 1


def test_an_interrupted_subcommand_ends_as_shells_expect(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    @click.command()
    def interrupted() -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("raft.cli.init.init", interrupted)
    assert cli.run(["init"]) == 130
    assert capsys.readouterr().err == "\nraft: interrupted\n"


def test_a_table_entry_that_is_no_command_is_our_fault(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(cli.COMMANDS, "init", ("raft.config.node_files:HEAD", ""))  # type: ignore[arg-type]
    with pytest.raises(InvariantViolated, match="is not a command; this is a bug"):
        cli.LazyGroup().get_command(click.Context(click.Command("raft")), "init")


def test_the_list_of_subcommands_imports_none_of_them() -> None:
    """Twisted alone would take longer than all the rest of `raft --help`."""
    code = (
        "import sys; from raft.cli.main import COMMANDS, run; run(['--help']); "
        "slow = {'twisted', *(where.partition(':')[0] for where, _ in COMMANDS.values())}; "
        "sys.exit(', '.join(slow & set(sys.modules)) or 0)"
    )
    ran = subprocess.run([sys.executable, "-c", code], check=False, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr
    for name, (_, line) in cli.COMMANDS.items():
        assert len(re.findall(rf"^  {name} +{re.escape(line)}$", ran.stdout, re.MULTILINE)) == 1
    assert re.search(r"^Repair it:\n(  .*\n)*  recover ", ran.stdout, re.MULTILINE)


@pytest.mark.parametrize("name", cli.COMMANDS)
def test_each_subcommand_is_where_the_table_says(name: str) -> None:
    module = cli.COMMANDS[name][0].partition(":")[0]
    if find_spec(module) is None:
        pytest.skip(f"{module} is not part of this version")
    command = cli.LazyGroup().get_command(click.Context(click.Command("raft")), name)
    assert command is not None
    assert command.get_short_help_str()


def test_a_value_that_looks_like_an_option_is_told_of_the_dashes(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert cli.run(["kv", "set", "t", "-5"]) == 2
    assert "after all options and --" in capsys.readouterr().err
    assert cli.run(["kv", "count", "--nonsense"]) == 2
    assert "after all options" not in capsys.readouterr().err


def test_the_cluster_is_named_after_its_directory(tmp_path: Path) -> None:
    names = []
    for directory in ("orders", ".orders", "_orders", "生产", "测试", "x" * 80):
        assert cli.run(["init", str(tmp_path / directory), "--nodes", "1"]) == 0
        names.append(read_config(tmp_path / directory / "node1.toml").node.cluster)
    assert names[0] == "orders"
    assert len(set(names)) == len(names)


def test_the_name_for_a_joining_node_is_not_guessed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert cli.run(["init", str(tmp_path), "--join", "2"]) == 2
    assert "give --cluster" in capsys.readouterr().err
    assert not list(tmp_path.glob("*.toml"))


def test_the_record_of_a_lost_node_is_named_before_any_file_is_written(tmp_path, capsys) -> None:
    (tmp_path / "node1.toml.bootstrapped").touch()
    assert init(tmp_path) == 1
    assert "delete that file to begin a new" in capsys.readouterr().err
    (tmp_path / "node1-data").mkdir()
    assert init(tmp_path) == 0
