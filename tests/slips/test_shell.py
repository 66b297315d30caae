"""An empty variable, a dash, and a start before the nodes: each is right, or a clear error."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import chdir
from pathlib import Path
from tempfile import mkdtemp

import pytest

from raft.blocking import BlockingClient
from raft.cli import main
from raft.coordination.cli.lock import PASSED_ON
from raft.testing.processes import ProcessCluster
from tests.compat.offered import command_line
from tests.slips import commands

pytestmark = pytest.mark.integration


def right(line):
    return [word.lstrip("$%") for word in shlex.split(line)]


def slips(line):
    """Yield the words of each slip, and whether it may succeed."""
    words, plain = shlex.split(line), right(line)
    for at in (at for at, word in enumerate(words) if word[0] in "$%"):
        for slip in "", "-":
            yield [*plain[:at], slip, *plain[at + 1 :]], words[at][0] == "%"


@pytest.fixture
def raft(capfd, monkeypatch, tmp_path):
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    monkeypatch.setenv("RAFT_CONTEXTS_FILE", "contexts.toml")
    monkeypatch.setenv("RAFT_ENDPOINTS", f"unix:{tmp_path}/none")
    monkeypatch.setenv("RAFT_TIMEOUT", "0.05")

    def run(words):
        with open(os.devnull) as nothing:
            monkeypatch.setattr("sys.stdin", nothing)
            # These commands run the reactor, which a process can do only once.
            if words[0] in (
                "member",
                "join",
                "rejoin",
                "restore",
                "skip",
                "upgrade",
                "worker",
                "bench",
            ):
                program = Path(sys.executable).with_name("raft")
                code = subprocess.run([program, *words], stdin=nothing, timeout=60).returncode
            else:
                code = main.run(words)
        out, error = capfd.readouterr()
        assert "unexpected error" not in error, words
        assert "Traceback" not in error, words
        assert code == 0 or out or error, words
        return code, error

    # `raft lock` keeps its handlers, and a later node would then not interrupt an endless call.
    handlers = {number: signal.getsignal(number) for number in PASSED_ON}
    yield run
    for number, handler in handlers.items():
        if signal.getsignal(number) is not handler:
            signal.signal(number, handler)


def accepted(raft, lines, names, is_endless=False):
    """Return the slips that succeed. Each gets a copy of the files of the correct calls."""
    found, home = [], Path.cwd()
    for line in filter(None, lines.splitlines()):
        for words, is_valid in slips(line):
            with chdir(shutil.copytree(home, mkdtemp(dir=home.parent), dirs_exist_ok=True)):
                if raft([names.get(word, word) for word in words])[0] == 0 and not is_valid:
                    found.append(shlex.join(words))
        if not is_endless:
            raft([names.get(word, word) for word in right(line)])
    return found


@pytest.fixture(params=commands.CLUSTER)
def served(request, monkeypatch, tmp_path, pytestconfig):
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath))
    cluster = ProcessCluster(tmp_path / "cluster", 1, machine=request.param)
    try:
        cluster.node("node1").start()
        with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
            client.open_session()
        yield cluster.node("node1"), commands.CLUSTER[request.param]
    finally:
        cluster.destroy()


def test_slips_beside_a_cluster(served, raft, monkeypatch):
    node, lines = served
    monkeypatch.setenv("RAFT_ENDPOINTS", node.address)
    monkeypatch.setenv("RAFT_TIMEOUT", "20")
    assert not accepted(raft, lines, {"ADDRESS": node.address, "N": str(node.config_path)})


def test_slips_without_a_cluster(raft):
    assert not accepted(raft, commands.LOCAL, {}) + accepted(raft, commands.ENDLESS, {}, True)


def test_no_command_succeeds_before_the_nodes_have_started(raft):
    with_files = {"--endpoint", "--config", "--context", "import", "load", "restore"}
    waiting = tuple(name for name, options in command_line().items() if "--wait" in options)
    for line in filter(None, "".join(commands.CLUSTER.values()).splitlines()):
        if with_files.isdisjoint(words := right(line)):
            waits = f"raft {line}".startswith(waiting) and words[0] != "lock"
            code, error = raft(words + ["--wait", "0.05"] * waits)
            assert code, line
            assert "/none" in error, line


def test_each_command_has_a_row():
    lines = "".join([*commands.CLUSTER.values(), commands.LOCAL, commands.ENDLESS]).splitlines()
    rows = {f"raft {' '.join(line.split()[:count])}" for line in lines for count in (1, 2)}
    assert command_line().keys() - rows == {"raft", "twistd raft"}
