"""Backups go to pipes and come from them, and their check covers a SQLite database."""

from __future__ import annotations

import json
import os
import pty
import re
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest
import pytest_twisted
import yaml
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from raft.cli.main import run
from raft.formats.backup_file import BackupReader, BackupWriter
from raft.replica.backups import content_around
from raft.security.keys import Keyring
from raft.transport.ports import address_of
from tests.node.running import Nodes
from tests.node.sqlite_damage import HEADER, INDEX, ROW, backup_with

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
    monkeypatch.setattr("raft.cli.backup_files.PLAIN_BYTES", 0)
    # The content of an encrypted backup must not get into a temporary file.
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "none" if is_encrypted else tmp_path))
    path = rewritten(backup_with(tmp_path, damage=damage), Keyring((KEY,), is_encrypted))
    for words in (["backup", "--verify"], ["restore", "--check"]):
        assert run([*words, path, "--encryption-keys", key_file]) == bool(damage)
        assert ("its database is damaged" in capsys.readouterr().err) == bool(damage)


def test_a_subclass_with_its_own_format_passes_the_check(tmp_path, capsys):
    path = rewritten(backup_with(tmp_path), content=content_around([b"a format of its own"], 4))
    assert run(["backup", "--verify", "--json", path]) == 0
    assert json.loads(capsys.readouterr().out)["file"] == path


def script_of(example):
    text = (DEPLOY / example).read_text()
    if example.endswith(".yaml"):
        _, job = yaml.safe_load_all(text)
        return job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["command"][2]
    (line,) = re.findall(r"(?m)^ExecStart=(.*)", text.replace("\\\n", " "))
    return shlex.split(line.replace("$$", "$").replace("%%", "%"))[2].replace("/opt/raft/bin/", "")


@pytest.mark.integration
@pytest.mark.parametrize("example", ["raft_backup.service", "kubernetes_backup.yaml"])
@pytest_twisted.ensureDeferred
async def test_a_scheduled_job_removes_old_backups_only_after_a_success(node, tmp_path, example):
    old = ["1999.backup", "2000.backup", "2001.backup"]
    await shell(node, f"touch {' '.join(old)}")
    failed = await shell(node, script_of(example), KEEP="2", RAFT_ENCRYPTION_KEYS="missing")
    assert (failed.returncode, sorted(os.listdir(tmp_path / "work"))) == (1, old)
    done = await shell(node, script_of(example), KEEP="2")
    assert done.returncode == 0, done.stderr
    kept, new = sorted(os.listdir(tmp_path / "work"))
    assert kept == old[-1]
    assert re.fullmatch(r"\d{8}T\d{6}Z\.backup", new)
