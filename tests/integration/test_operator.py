"""What an operator does to real processes: commands, signals, logs, a rolling restart."""

from __future__ import annotations

import json
import os
import pty
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from benchmarks.rolling_restart import Roll
from raft import errors
from raft.blocking import BlockingClient
from raft.cli import main
from raft.release import VERSION
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(240)]

RAFT = sys.executable, "-c", "from raft.cli.main import main; main()"


def until(true: Any) -> Any:
    deadline = time.monotonic() + 60
    while not (found := true()):
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return found


@pytest.fixture
def raft(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Any:
    """Run a command line that must end with `code`; return its JSON, or its error."""
    monkeypatch.setenv("RAFT_CONTEXTS_FILE", str(tmp_path / "contexts.toml"))

    def run(*words: object, code: int = 0) -> Any:
        ended = main.run([*map(str, words), "--json"])
        out, err = capsys.readouterr()
        assert ended == code, err
        return err if code else json.loads(out or "null")

    return run


def test_the_log_is_freed_only_on_request(make_cluster: Any, raft: Any) -> None:
    cluster = make_cluster(settings={"election_timeout": 2.0})
    cluster.start_processes()
    at = "-e", ",".join(cluster.addresses), "-t", 60

    def log_bytes() -> list[int]:
        files = [node.data_directory.rglob("*") for node in cluster.nodes.values()]
        return [sum(it.stat().st_size for it in each if it.is_file()) for each in files]

    with BlockingClient(cluster.addresses, timeout_seconds=60) as client:
        client.write_many([["set", "k", bytes(1 << 20)]] * 56).wait()
        raft("snapshot", *at)
        assert min(log_bytes()) > 56 << 20
        raft("snapshot", "--free-log", *at)
        until(lambda: max(log_bytes()) < 52 << 20)
        assert client.read(["count"]) == 1


def test_a_context_with_tls_serves_every_command(
    make_cluster: Any, raft: Any, tmp_path: Path
) -> None:
    cluster = make_cluster(tls=True, settings={"election_timeout": 2.0})
    cluster.node("node1").start()
    with BlockingClient(cluster.addresses, tls=cluster.credentials("admin")) as client:
        (waits,) = client.status(timeout=60)["problems"]
    assert waits["remedy"][0]["say"] == "Start node2 and node3:"
    cluster.start_processes()
    at = "-e", ",".join(cluster.addresses), "-t", 60
    raft("context", "set", "prod", *at, "--certificate", cluster.credentials("admin").certificate)
    raft("context", "use", "prod")
    raft("kv", "set", "k", 1)
    until(lambda: not raft("status")["problems"])
    reader = "--certificate", cluster.credentials("reader").certificate
    assert raft("kv", "get", "k", *reader) == 1
    assert "needs the role writer" in raft("kv", "set", "k", 2, *reader, code=1)
    assert {each["version"] for each in raft("version")["nodes"]} == {VERSION}
    moved = raft("transfer")
    assert moved["previous"] != moved["leader"] == raft("members")["leader"]
    assert all(each["snapshot_index"] for each in raft("snapshot")["nodes"])
    saved = subprocess.check_output([*RAFT, "backup", tmp_path / "b", "--json"], timeout=120)
    assert json.loads(saved)["machine"] == "kv"
    for words in (
        ("member", "remove", "node3"),
        ("restore", tmp_path / "b", "--replace"),
        ("skip", 3),
    ):
        assert "give --yes --cluster demo" in raft(*words, "--yes", code=1)
        assert "not orders" in raft(*words, "--yes", "--cluster", "orders", code=1)
    strangers_are_refused(cluster, make_cluster(tls=True).credentials("admin"))
    cluster.destroy()
    the_log_is_looked_into(raft, cluster.node(moved["leader"]))


def strangers_are_refused(cluster: ProcessCluster, foreign: Any) -> None:
    ours = cluster.credentials("admin")
    for tls, text in (
        (None, "TLS"),
        (foreign, "is not accepted"),
        (type(ours)(foreign.certificate, "", ours.authorities_file), "this client's certificate"),
    ):
        client = BlockingClient(cluster.addresses, tls=tls, connect_timeout_seconds=30)
        with client, pytest.raises(errors.PeerRefused, match=text):
            client.status(cluster.addresses[0], 30)


def the_log_is_looked_into(raft: Any, node: Any) -> None:
    directory = node.data_directory
    before = {path: path.read_bytes() for path in directory.glob("*.*")}
    assert raft("log", "stat", "-c", node.config_path)["server_id"] == node.id
    assert raft("log", "show", directory, "--limit", 1)["kind"] == "no_op"
    assert "and not 999" in raft("log", "show", directory, "--from", 999, code=1)
    assert raft("log", "verify", directory) == {"whole": True, "damages": []}
    mark = Path(directory, "machine", "damaged")
    mark.parent.mkdir(exist_ok=True)
    mark.touch()
    mark.with_name("database-0000000001.sqlite").touch()
    assert "is damaged" in raft("log", "verify", directory, code=1)
    mark.unlink()
    assert before == {path: path.read_bytes() for path in before}
    for path in (min(directory.glob("*.snap")), min(directory.glob("*.wal"))):
        at = len(before[path].rstrip(b"\0")) - (30 if path.suffix == ".snap" else 400)
        path.write_bytes(before[path][:at] + b"damage" + before[path][at + 6 :])
        assert "is damaged" in raft("log", "verify", directory, code=1)
        path.write_bytes(before[path])


ASKS = """
import sys
from raft.cli.main import run
codes = {run([*words.split(), "-t", "60", "-c", sys.argv[1]]) for words in sys.argv[2:]}
codes |= {run(["context", "list"]), run(["--help"])}
slow = {"twisted", "rich", "cryptography", "ssl", "raft.core.outputs"}
print(codes, sorted(slow & set(sys.modules)))
"""
KEYS = "kv scan", "kv set a 1", "kv get a", "kv count", 'read ["count"]'
LISTS = [f"coordination {each}" for each in ("leases", "locks", "queues", "timers", "failed q")]


@pytest.mark.parametrize(("machine", "asked"), [("kv", KEYS), ("coordination", LISTS)])
def test_commands_that_only_ask_import_nothing_slow(
    make_cluster: Any, machine: str, asked: list[str]
) -> None:
    tls = machine != "kv"
    (node,) = make_cluster(size=1, machine=machine, tls=tls).nodes.values()
    node.start()
    until(lambda: main.run(["kv", "set", "a", "0", "-c", str(node.config_path)]) == 0)
    command = [sys.executable, "-c", ASKS, node.config_path, *asked, "status", "members", "version"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (done.stdout.splitlines()[-1], done.stderr) == (f"{{0}} {['ssl'] * tls}", "")


def test_an_address_at_which_nobody_answers_is_explained(
    shared: ProcessCluster, raft: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        gone = f"tcp:127.0.0.1:{closed.getsockname()[1]}"
        said = raft("transfer", "-e", gone, "-t", 0.3, code=1)
        assert said.startswith("raft: Timed out after ")
        assert "appended" not in said
        raft("context", "set", "old", "-e", ",".join([*shared.addresses, gone]))
        until(lambda: main.run(["status", "--context", "old"]) == 0)
    said = capsys.readouterr().out
    assert f"No member has the address {gone}; correct the context old" in said
    assert "Cannot connect" not in said


def on_a_terminal(cluster: ProcessCluster, *words: Any, typed: bytes = b"") -> bytes:
    ours, theirs = pty.openpty()
    command = [*RAFT, *words]
    command += ["-t", "30", "-e", ",".join(cluster.addresses)]
    environment = {**os.environ, "TERM": "xterm", "NO_COLOR": ""}
    shown = b""
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment):
        os.close(theirs)
        os.write(ours, typed)
        try:
            while chunk := os.read(ours, 4096):
                shown += chunk
        except OSError:
            pass
    os.close(ours)
    return shown


def test_a_person_gets_colour_a_bar_and_a_question(shared: ProcessCluster, tmp_path: Path) -> None:
    assert b"\x1b[1mnode" in on_a_terminal(shared, "status")
    assert b"Saving" in on_a_terminal(shared, "backup", tmp_path / "b")
    asked = on_a_terminal(shared, "member", "remove", "node2", typed=b"n\n")
    assert b"Cluster demo: remove node2? [y/N]" in asked
    assert b"raft: cancelled; nothing was done" in asked


@pytest.mark.skipif(sys.platform != "linux", reason="systemd's abstract sockets are Linux's")
def test_a_supervisor_hears_of_readiness_and_a_log_is_rotated(
    make_cluster: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    first, second = make_cluster(size=2).nodes.values()
    log = tmp_path / "raft.log"
    first.arguments.insert(0, f"--logfile={log}")
    second.arguments = ["-y", str(Path(__file__).parents[2] / "examples/deploy/node.tac")]
    monkeypatch.setenv("RAFT_CONFIG", str(second.config_path))
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind("")
        supervisor.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", "@" + supervisor.getsockname()[1:].decode())
        first.start()
        monkeypatch.delenv("NOTIFY_SOCKET")
        assert supervisor.recv(999).startswith(b"STATUS=Not ready: it ")
        second.start()
        until(lambda: supervisor.recv(999).startswith(b"READY=1"))
        log.rename(tmp_path / "moved")
        for node in (first, second):
            node.signal(signal.SIGHUP)
        until(lambda: log.exists() and "SIGHUP" in log.read_text() and "SIGHUP" in second.log)
        first.signal(signal.SIGUSR1)
        until((tmp_path / "raft.log.1").exists)
        first.signal(signal.SIGTERM)
        until(lambda: supervisor.recv(999) == b"STOPPING=1")
    assert first.process.wait(60) == -signal.SIGTERM


async def test_a_leader_that_keeps_standing_still_hands_over(make_cluster: Any) -> None:
    """sc-E19: each pause is too short for an election."""
    cluster = make_cluster(settings={"election_timeout": 2.0, "slow_reactor": 0.3})
    leader = await cluster.start(60)

    async def has_handed_over() -> Any:
        cluster.pause(leader)
        time.sleep(0.5)
        cluster.resume(leader)
        time.sleep(0.2)
        return (await cluster.status(leader) or {}).get("handover_reason")

    assert "timings.slow_reactor" in await cluster.until(has_handed_over, 90, "it leads on")
    assert "its process stalls" in cluster.node(leader).log
    await cluster.wait_for_leader(other_than=leader)
    await cluster.stop()


async def test_a_rolling_restart_under_load_fails_no_write(make_cluster: Any, connect: Any) -> None:
    """Without a handover a pause would last an election timeout at least."""
    cluster = make_cluster(settings={"election_timeout": 2.0})
    await cluster.start(60)
    roll = Roll(cluster, connect(cluster, timeout_seconds=60))
    await roll.run(1)
    assert (roll.failures, len(roll.pauses)) == ([], 3)
    assert sorted(roll.pauses)[1] < 2.0
    await cluster.stop()
