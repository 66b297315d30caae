"""Backups go to pipes and come from them, and their check covers a SQLite database."""

from __future__ import annotations

import json
import os
import pty
import re
import shlex
import socket
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
import pytest_twisted
import yaml
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from raft import RaftClient
from raft.cli.main import run
from raft.formats.backup_file import BackupReader, BackupWriter
from raft.machines.kv import KeyValueStore
from raft.machines.sqlite import SQLiteDatabase
from raft.node.recovery.backups import Backups
from raft.replica.backups import content_around
from raft.security.keys import Keyring
from raft.testing import InProcessCluster
from raft.transport.ports import address_of
from tests.node.running import Nodes
from tests.sqlite.sqlite_damage import HEADER, INDEX, ROW, backup_with

DEPLOY = Path(__file__).parents[2] / "examples" / "deploy"
BIN = Path(sys.executable).parent
KEY = b"k" * 32


@pytest.fixture
def key_file(tmp_path):
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_text(KEY.hex())
    return str(tmp_path / "key")


@pytest.fixture
def node(tmp_path):
    """Return a node whose state is larger than a pipe's buffer."""

    async def start():
        (node,) = await nodes.found("a")
        await node.write_once(["set", "large", os.urandom(600_000)], 30)
        return node

    nodes = Nodes(tmp_path)
    yield pytest_twisted.blockon(Deferred.fromCoroutine(start()))
    pytest_twisted.blockon(Deferred.fromCoroutine(nodes.stop()))


def shell(node, script, **variables):
    """Run `script` in the directory `work` beside the node's."""
    directory = Path(node.settings.data_directory).with_name("work")
    directory.mkdir(exist_ok=True)
    variables |= {"PATH": f"{BIN}:{os.defpath}", "RAFT_ENDPOINTS": address_of(node.client_port)}
    variables |= {"TMPDIR": str(directory)}
    options = {"cwd": directory, "env": variables, "stdin": subprocess.DEVNULL, "timeout": 120}
    # The script must not find the terminal at which the tests run.
    options["start_new_session"] = True
    words = ["bash", "-eo", "pipefail", "-c", script]
    return deferToThread(subprocess.run, words, capture_output=True, text=True, **options)


@pytest.mark.integration
@pytest.mark.parametrize(
    "script",
    [
        "raft backup - | gzip | gunzip | raft restore - --replace",
        (
            "export RAFT_ENCRYPTION_KEYS=../key; mkfifo ../fifo; raft backup ../fifo >&2 &"
            "raft restore <(cat ../fifo) --replace; wait $!"
        ),
        "raft backup /dev/stdout > ../file; cat ../file | raft backup --verify /dev/stdin",
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_backup_passes_through_pipes(node, script, key_file, tmp_path):
    done = await shell(node, script)
    assert done.returncode == 0, done.stderr
    assert re.match("Restored|The backup from standard input is intact", done.stdout)
    assert done.stderr.startswith("Saved to ")
    assert ("encrypted" in done.stdout) == ("KEYS" in script)
    assert not os.listdir(tmp_path / "work")


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_stream_that_ends_early_is_no_backup(node):
    done = await shell(node, "raft backup - | head -c 300000 | raft restore - --replace")
    assert sorted(re.sub(r"offset \d+", "offset", done.stderr).splitlines()) == [
        (
            "raft: Unusable backup: standard input, offset: the chunk here is damaged or cut "
            "short; take another backup, or use an older one."
        ),
        "raft: the reader has closed standard output, so the backup is incomplete",
    ]
    assert node.status()["last_backup_at"] == node.replica.revived_index == 0


@pytest.mark.parametrize(
    ("stream", "words"),
    [("stdout", ["backup"]), ("stdin", ["backup", "--verify"]), ("stdin", ["restore"])],
)
def test_a_terminal_is_refused(monkeypatch, capsys, tmp_path, stream, words):
    first, second = pty.openpty()
    with open(first), open(second, "w") as terminal, monkeypatch.context() as patch:
        patch.setattr(sys, stream, terminal)
        assert run([*words, "-", "-e", f"unix:{tmp_path}/none"]) == 2
    assert "is a terminal" in capsys.readouterr().err


async def at_terminal(node, script, answer):
    """Run `script` at a terminal, and type `answer`; return its exit code and the screen."""
    ours, theirs = pty.openpty()
    login = (
        "import os, sys; os.login_tty(os.open(sys.argv[1], os.O_RDWR)); os.execlp(*sys.argv[2:])"
    )
    words = [sys.executable, "-c", login, os.ttyname(theirs), "bash", "bash", "-c", script]
    with open(ours, "r+b", buffering=0) as screen, open(theirs):
        screen.write(answer)
        done = await shell(node, f"{shlex.join(words)}; exit")
        os.write(theirs, b"END")
        shown = b""
        while not shown.endswith(b"END"):
            shown += screen.read(4096)
    return done.returncode, shown.decode()


WITHOUT_SESSION = "python -c 'import os, sys; os.setsid(); os.execvp(sys.argv[1], sys.argv[1:])'"


@pytest.mark.integration
@pytest.mark.parametrize(
    ("script", "answer", "asks", "restores"),
    [
        ("cat ../saved | raft restore - --replace", b"n\n", True, False),
        ("cat ../saved | raft restore - --replace > ../log 2>&1", b"y\n", True, True),
        ("raft restore /dev/stdin --replace < ../saved", b"\x04", True, False),
        (f"cat ../saved | {WITHOUT_SESSION} raft restore - --replace", b"\n", True, False),
        ("cat ../saved | raft restore - --replace --yes", b"n\n", False, True),
        ("set -m; raft restore - --replace < ../saved &> ../log & wait $!", b"n\n", False, True),
    ],
    ids=["no", "yes", "end", "su", "--yes", "nohup"],
)
@pytest_twisted.ensureDeferred
async def test_a_piped_restore_asks_at_a_terminal(node, tmp_path, script, answer, asks, restores):
    client = RaftClient([address_of(node.client_port)])
    await client.backup(str(tmp_path / "saved"))
    await client.close()
    code, screen = await at_terminal(node, script, answer)
    assert ("replace its entire state with" in screen) == asks
    assert (code, bool(node.replica.revived_index)) == (int(not restores), restores)


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_piped_sql_dump_asks_at_a_terminal(tmp_path):
    nodes = Nodes(tmp_path)
    try:
        (node,) = await nodes.found("a", machine=SQLiteDatabase(tmp_path / "database"))
        await node.write_once(["execute", "CREATE TABLE kept (a)"], 30)
        script = "echo 'CREATE TABLE other (a);' | raft sql load - --replace"
        code, screen = await at_terminal(node, script, b"n\n")
        assert "replace its entire database with standard input? [y/N]" in screen
        assert (code, node.replica.revived_index) == (1, 0)
    finally:
        await nodes.stop()


def rewritten(source, keys=Keyring(), content=None):  # noqa: B008
    with BackupReader.open(str(source)) as reader:
        writer = BackupWriter.open(f"{source}.2", reader.meta_bytes, keys)
        for chunk in content or reader.chunks():
            writer.write(chunk)
    writer.commit()
    return writer.path


@pytest.mark.parametrize("damage", [None, ROW, INDEX, HEADER])
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_the_check_of_a_backup_finds_a_damaged_page(
    tmp_path, monkeypatch, capsys, key_file, damage, is_encrypted
):
    monkeypatch.setattr("raft.sqlite.cli.damage.PLAIN_BYTES", 0)
    # The content of an encrypted backup must not get into a temporary file.
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "none" if is_encrypted else tmp_path))
    path = rewritten(backup_with(tmp_path, damage=damage), Keyring((KEY,), is_encrypted))
    for words in (["backup", "--verify"], ["restore", "--check"]):
        assert run([*words, path, "--encryption-keys", key_file]) == bool(damage)
        assert ("its database is damaged" in capsys.readouterr().err) == bool(damage)


def test_keys_from_several_options_all_decrypt(tmp_path, key_file, monkeypatch):
    path = rewritten(backup_with(tmp_path), Keyring((KEY,)))
    other = str(tmp_path / "other:keys")
    assert run(["keys", "new", other]) == 0
    for files in ([key_file, other], [other, key_file]):
        assert run(["backup", "--verify", path, *(f"--encryption-keys={it}" for it in files)]) == 0
    # The value of a variable is one path or command, whatever it contains.
    Path(key_file).replace(other)
    for name, value in ("KEYS", other), ("COMMAND", f"cat {other}"):
        with monkeypatch.context() as patch:
            patch.setenv(f"RAFT_ENCRYPTION_{name}", value)
            assert run(["backup", "--verify", path]) == 0


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_a_plain_backup_of_an_encrypted_cluster_must_be_asked_for(tmp_path, key_file, capsys):
    nodes = Nodes(tmp_path)
    try:
        (node,) = await nodes.found("a", keys=Keyring((KEY,)))
        await node.write(["set", "card", "4111-1111"])

        async def saved(name, *more):
            words = ["backup", str(tmp_path / name), "-e", address_of(node.client_port), *more]
            return await deferToThread(run, words) or b"4111" in (tmp_path / name).read_bytes()

        assert await saved("refused") == 1
        assert ("--plain" in capsys.readouterr().err, [*tmp_path.glob("*refused*")]) == (True, [])
        assert await saved("secret", "--encryption-keys", key_file) is False
        assert await saved("plain", "--plain") is True
    finally:
        await nodes.stop()


def test_a_subclass_with_its_own_format_passes_the_check(tmp_path, capsys):
    path = rewritten(backup_with(tmp_path), content=content_around([b"a format of its own"], 4))
    assert run(["backup", "--verify", "--json", path]) == 0
    assert json.loads(capsys.readouterr().out)["file"] == path


def script_of(example):
    text = (DEPLOY / example).read_text()
    if example.endswith(".yaml"):
        *_, job = yaml.safe_load_all(text)
        return job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["command"][2]
    (line,) = re.findall(r"(?m)^ExecStart=(.*)", text.replace("\\\n", " "))
    return shlex.split(line.replace("$$", "$").replace("%%", "%"))[2].replace("/opt/raft/bin/", "")


@pytest.mark.integration
@pytest.mark.parametrize("example", ["raft_backup.service", "kubernetes_backup.yaml"])
@pytest_twisted.ensureDeferred
async def test_a_scheduled_job_removes_old_backups_only_after_a_success(node, tmp_path, example):
    old = ["1999Z.backup", "2000Z.backup", "2001Z.backup", "by-hand.backup"]
    await shell(node, f"touch {' '.join(old)}")
    failed = await shell(node, script_of(example), KEEP="2", RAFT_ENCRYPTION_KEYS="missing")
    assert (failed.returncode, sorted(os.listdir(tmp_path / "work"))) == (1, old)
    done = await shell(node, script_of(example), KEEP="2")
    assert done.returncode == 0, done.stderr
    kept, new, other = sorted(os.listdir(tmp_path / "work"))
    assert [kept, other] == old[-2:]
    assert re.fullmatch(r"\d{8}T\d{6}Z\.backup", new)


@pytest.mark.integration
@pytest.mark.parametrize("example", ["raft_backup.service", "kubernetes_backup.yaml"])
@pytest_twisted.ensureDeferred
async def test_a_scheduled_job_keeps_its_newest_backup_without_a_fault(
    node, tmp_path, monkeypatch, example
):
    described = Backups._meta
    monkeypatch.setattr(Backups, "_meta", lambda self, meta, _: described(self, meta, "a fault"))
    await shell(node, "touch 1999Z.backup 2000Z.backup 2001Z-faulty.backup 2002Z-faulty.backup")
    done = await shell(node, script_of(example), KEEP="2")
    assert done.returncode == 0, done.stderr
    *kept, new = sorted(os.listdir(tmp_path / "work"))
    assert (kept, new[-15:]) == (["2000Z.backup", "2002Z-faulty.backup"], "Z-faulty.backup")


@pytest.mark.integration
def test_a_backup_says_why_it_is_still_waiting(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("raft.cli.waiting.QUIET_SECONDS", 0.01)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        options = ["-e", f"127.0.0.1:{closed.getsockname()[1]}", "-t", "0.2", "--wait", "2"]
        assert run(["backup", str(tmp_path / "b"), *options]) == 1
    first, _ = capsys.readouterr().err.splitlines()
    assert first.startswith("raft: waiting up to 2 s for the backup; no node has answered: ")
    assert "refused" in first


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_backup_of_another_cluster_needs_the_name_of_that_one(node, tmp_path):
    with closing(InProcessCluster(KeyValueStore, nodes=1)) as other:
        other.run(other.client().backup(str(tmp_path / "other")))
    await node.write(["set", "order", "paid"])
    script = "raft backup ../own; for f in own other; do raft restore ../$f --replace --yes; done"
    script = script.replace("--yes", f"--yes --cluster {node.status()['cluster_id']}")
    (name,) = re.findall(r"give --from-cluster ([\w-]+)", str((await shell(node, script)).stderr))
    assert await node.read(["get", "order"]) == "paid"
    await shell(node, f"raft restore ../other --replace --from-cluster {name}")
    assert await node.read(["get", "order"]) is None


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_an_encrypted_backup_needs_an_option_to_become_plain_text(node, tmp_path, key_file):
    with closing(InProcessCluster(KeyValueStore, nodes=1)) as other:
        other.run(other.client().write(["set", "password", "secret"]))
        other.run(other.client().backup(str(tmp_path / "other"), keys=Keyring((KEY,))))
    script = f"raft restore ../other --replace --from-cluster test --encryption-keys {key_file}"
    assert "allow plain text with --plain" in str((await shell(node, script)).stderr)
    assert await node.read(["get", "password"]) is None
    assert (await shell(node, f"{script} --plain")).returncode == 0
    assert await node.read(["get", "password"]) == "secret"
