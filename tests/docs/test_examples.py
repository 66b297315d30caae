"""The examples do what they say: each is run as its reader would run it."""

from __future__ import annotations

import asyncio
import json
import os
import runpy
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from attrs import evolve
from twisted.internet.utils import getProcessOutputAndValue

import raft
from raft.aio import AsyncNode
from raft.machines.sqlite import SQLiteDatabase
from raft.node import registry
from raft.testing import InProcessCluster
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE
from tests.node.running import until

pytestmark = [pytest.mark.integration, pytest.mark.deadline(40)]

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "examples"
RAFT = "from raft.cli.main import main; main()"
TWISTD = "from twisted.scripts.twistd import run; run()"


def environment(**more: str) -> dict[str, str]:
    path = os.pathsep.join([str(ROOT), str(EXAMPLES)])
    return {**os.environ, "PYTHONPATH": path, "PYTHONWARNINGS": "error", **more}


async def run(directory: Path, *arguments: str) -> str:
    """Run Python with `arguments` in `directory`; return what it printed."""
    out, err, code = await getProcessOutputAndValue(
        sys.executable, arguments, env=environment(), path=str(directory)
    )
    assert code == 0, (out + err).decode()
    return str(out.decode())


@pytest_twisted.ensureDeferred
async def test_the_counter_counts(tmp_path: Path) -> None:
    printed = await run(tmp_path, str(EXAMPLES / "counter.py"))
    assert printed.splitlines() == ["[1, 3, 42]", "42 after the leader has crashed"]


@pytest_twisted.ensureDeferred
async def test_the_upgraded_counter_switches(tmp_path: Path) -> None:
    printed = await run(tmp_path, str(EXAMPLES / "upgraded_counter.py"))
    assert printed.splitlines() == ["version 1: -5", "version 2: negative"]


@pytest_twisted.ensureDeferred
async def test_a_new_command_is_refused_until_the_switch(tmp_path: Path) -> None:
    printed = await run(tmp_path, str(EXAMPLES / "new_command.py"))
    assert printed.splitlines() == ["CommandError " * 3 + "None", "BadCommand " * 3 + "None"]


def test_the_guide_shows_the_upgraded_counter_as_it_is() -> None:
    guide = (ROOT / "docs" / "howto" / "upgrade.md").read_text()
    assert (
        guide.split("```python\n")[1].partition("```")[0]
        in (EXAMPLES / "upgraded_counter.py").read_text()
    )


@pytest_twisted.ensureDeferred
async def test_the_client_talks_to_a_running_cluster(tmp_path: Path) -> None:
    names = await raft.test_cluster()
    try:
        ports: Any = [registry.nodes[name].client_port for name in names]
        endpoints = [f"tcp:127.0.0.1:{port.getHost().port}" for port in ports]
        printed = await run(tmp_path, str(EXAMPLES / "client.py"), *endpoints)
        assert printed.splitlines() == ["hello", "swapped"]
        found = raft.leader(names[0])
        assert found is not None
        assert await raft.read(found, ["get", "greeting"]) == "goodbye"
    finally:
        for name in names:
            await raft.stop_node(name)


@pytest.fixture
def embedded(tmp_path: Path) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Run the embedded application as twistd does, from a directory of its own."""
    base = str(free_base_port(1, PORTS_ABOVE))
    written = subprocess.run(
        [sys.executable, "-c", RAFT, "init", "nodes", "--nodes", "1", "--base-port", base],
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        check=False,
    )
    assert written.returncode == 0, written.stderr.decode()
    (file,) = (tmp_path / "nodes").glob("*.toml")
    log = tmp_path / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            [sys.executable, "-c", TWISTD, "--pidfile=", "-ny", str(EXAMPLES / "embedded.tac")],
            cwd=tmp_path,
            env=environment(RAFT_CONFIG=str(file)),
            stdout=output,
            stderr=subprocess.STDOUT,
        )
    yield process, log
    if process.poll() is None:
        process.kill()
    process.wait()


@pytest_twisted.ensureDeferred
async def test_the_embedded_application_counts_its_starts(
    embedded: tuple[subprocess.Popen[bytes], Path],
) -> None:
    process, log = embedded

    def counted() -> bool:
        assert process.poll() is None, log.read_text()
        return "The cluster was led 1 times; read back: [1" in log.read_text()

    try:
        await until(counted, 20.0)
    except AssertionError:
        raise AssertionError(log.read_text()) from None
    process.terminate()
    await until(lambda: process.poll() is not None, 10.0)
    # As twistd ends: in good order, then by the signal.
    assert process.returncode == -signal.SIGTERM
    assert "Server Shut Down" in log.read_text()


@pytest.fixture
def presence(tmp_path: Path) -> Iterator[dict[Path, subprocess.Popen[bytes]]]:
    """Three processes of presence.tac, each by the path of its log."""
    base = str(free_base_port(3, PORTS_ABOVE))
    init = [sys.executable, "-c", RAFT, "init", ".", "--base-port", base]
    subprocess.run(init, cwd=tmp_path, env=environment(), capture_output=True, check=True)
    processes = {}
    for file in tmp_path.glob("node?.toml"):
        with file.with_suffix(".log").open("wb") as output:
            processes[file.with_suffix(".log")] = subprocess.Popen(
                [sys.executable, "-c", TWISTD, "--pidfile=", "-ny", str(EXAMPLES / "presence.tac")],
                cwd=tmp_path,
                env=environment(RAFT_CONFIG=str(file)),
                stdout=output,
                stderr=subprocess.STDOUT,
            )
    yield processes
    for process in processes.values():
        process.kill()
        process.wait()


@pytest.mark.slow
@pytest.mark.deadline(90)
@pytest_twisted.ensureDeferred
async def test_the_work_of_a_killed_leader_continues_on_its_successor(
    presence: dict[Path, subprocess.Popen[bytes]], tmp_path: Path
) -> None:
    def working() -> list[Path]:
        texts = {log: log.read_text() for log in presence if presence[log].poll() is None}
        return [
            log
            for log, text in texts.items()
            if text.count("starts the leader's") > text.count("stops the leader's")
        ]

    await until(lambda: all("online: []" in log.read_text() for log in presence), 30.0)
    await until(lambda: len(working()) == 1, 10.0)
    (first,) = working()
    presence[first].kill()
    presence[first].wait()
    await until(lambda: len(working()) == 1, 10.0)
    (second,) = working()
    config = str(second.with_suffix(".toml"))
    await run(tmp_path, "-c", RAFT, "write", '["seen", "ada"]', "-c", config)
    for log in presence.keys() - {first}:
        await until(lambda log=log: "online: []" in log.read_text().partition("['ada']")[2], 20.0)

    presence[second].terminate()
    await until(lambda: presence[second].poll() is not None, 10.0)
    assert "stops the leader's service" in second.read_text()
    assert not any("Traceback" in log.read_text() for log in presence)


@pytest.fixture
def chat(tmp_path: Path) -> Iterator[dict[int, tuple[subprocess.Popen[bytes], Path]]]:
    """Three processes of chat.tac with their logs, by the port of their users."""
    base = free_base_port(3, [*PORTS_ABOVE, 50])
    init = [sys.executable, "-c", RAFT, "init", ".", "--base-port", str(base)]
    subprocess.run(init, cwd=tmp_path, env=environment(), capture_output=True, check=True)
    hosts = {}
    for port, file in enumerate(sorted(tmp_path.glob("node?.toml")), base + 51):
        given = {"RAFT_CONFIG": str(file), "CHAT": f"tcp:{port}:interface=127.0.0.1"}
        with (log := file.with_suffix(".log")).open("wb") as output:
            process = subprocess.Popen(
                [sys.executable, "-B", "-c", TWISTD, "--pidfile=", "-ny", "chat.tac"],
                cwd=EXAMPLES / "chat",
                env=environment(**given),
                stdout=output,
                stderr=subprocess.STDOUT,
            )
        hosts[port] = process, log
    yield hosts
    for process, _ in hosts.values():
        process.kill()
        process.wait()


@pytest.mark.slow
@pytest.mark.deadline(90)
@pytest_twisted.ensureDeferred
async def test_the_chat_goes_on_when_its_leader_is_killed(chat: Any, tmp_path: Path) -> None:
    await until(
        lambda: all(f"starting on {port}" in chat[port][1].read_text() for port in chat), 30
    )
    status = await run(tmp_path, "-c", RAFT, "status", "--json", "-c", "node1.toml")
    leader = json.loads(status)["leader"]
    (killed,) = (process for process, log in chat.values() if log.stem == leader)
    with ExitStack() as stack:
        ada, bob = (
            stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))
            for port in chat
            if chat[port][0] is not killed
        )
        readers = [stack.enter_context(each.makefile("rb")) for each in (ada, bob)]
        assert [each.readline() for each in readers] == [b"* The latest lines:\n"] * 2
        ada.sendall(b"ada\n" + b"".join(b"%d\n" % n for n in range(100)))
        killed.kill()
        ada.sendall(b"".join(b"%d\n" % n for n in range(100, 200)))
        for each in readers:
            heard = [each.readline() for _ in range(200)]
            assert heard == [b"%d <ada> %d\n" % (n + 1, n) for n in range(200)]
    assert not any("Traceback" in log.read_text() for _, log in chat.values())


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_the_chat_passes_its_own_test_under_trial(tmp_path: Path) -> None:
    shutil.copytree(EXAMPLES / "chat", tmp_path, dirs_exist_ok=True)
    assert "successes=1" in await run(tmp_path, "-m", "twisted.trial", "test_chat")


def test_the_publisher_tells_changes_and_begins_again_from_the_rows() -> None:
    publish_sales = runpy.run_path(str(EXAMPLES / "sqlite_publisher.py"))["publish_sales"]
    insert, early, heard = "INSERT INTO sale VALUES (?) RETURNING item", [], list[Any]()
    with InProcessCluster(lambda path: SQLiteDatabase(path + "/db")) as cluster:
        client, node = cluster.client(), cluster.nodes["n3"]
        members = [
            evolve(it, voter=it.id != node.id) for it in node.context.server.configuration.members
        ]
        cluster.run(client.set_configuration(members))
        publish_sales(node, lambda kind, _: early.append(kind))
        cluster.run(node.when_ready())
        assert early == ["cleared"]
        cluster.run(client.write(["execute", "CREATE TABLE sale (item INTEGER PRIMARY KEY)"]))
        cluster.run(client.write(["many", [[insert, [n]] for n in range(-150, 0)]]))
        cluster.advance(1)
        publish_sales(node, lambda *both: heard.append(both))
        cluster.run(node.when_ready())
        cluster.run(client.write(["execute", insert, [7]]))
        cluster.run(client.write(["many", [[insert, [8]], ["DROP TABLE sale", []]]]))
        cluster.advance(1)
    assert [kind for kind, _ in heard] == ["cleared", *["rows"] * 2, *["statement"] * 3]
    assert [row[1] for _, rows in heard[1:3] for row in rows] == list(range(-150, 0))
    assert [it["rows"] for _, it in heard[3:]] == [[[7]], [[8]], []]
    assert heard[-1][1]["sql"] == ["DROP TABLE sale", []]


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_chat_whose_port_is_taken_says_so_and_fails(tmp_path: Path) -> None:
    base = str(free_base_port(1, PORTS_ABOVE))
    await run(tmp_path, "-c", RAFT, "init", ".", "--nodes", "1", "--base-port", base)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        endpoint = f"tcp:{taken.getsockname()[1]}:interface=127.0.0.1"
        out, _, code = await getProcessOutputAndValue(
            sys.executable,
            ["-B", "-c", TWISTD, "--pidfile=", "-ny", "chat.tac"],
            env=environment(RAFT_CONFIG=str(tmp_path / "node1.toml"), CHAT=endpoint),
            path=str(EXAMPLES / "chat"),
        )
    assert (code, b"cannot start: Couldn't listen" in out) == (1, True), out


@pytest.mark.slow
def test_the_cache_keeps_no_old_value(tmp_path: Path) -> None:
    base = str(free_base_port(3, PORTS_ABOVE))
    init = [sys.executable, "-c", RAFT, "init", ".", "--base-port", base]
    subprocess.run(init, cwd=tmp_path, env=environment(), capture_output=True, check=True)
    cache_class = runpy.run_path(str(EXAMPLES / "cache.py"))["Cache"]

    async def main() -> None:
        async with AsyncExitStack() as stack:
            nodes = [
                await stack.enter_async_context(AsyncNode(file))
                for file in tmp_path.glob("node?.toml")
            ]
            caches, key = [cache_class(node) for node in nodes], 0
            for node in nodes:
                await node.run(node.service.when_ready())

            async def read(cache: Any) -> None:
                while key < 150:
                    await cache.get(str(key))
                    await asyncio.sleep(0)

            readers = [asyncio.create_task(read(each)) for each in caches]
            while key < 150:
                for value in (1, 2):
                    await caches[key % 3].set(str(key), value)
                    assert await caches[key % 3].get(str(key)) == value
                key += 1
            await asyncio.gather(*readers)
            for each in caches:
                # Only the observer can remove this entry, after all earlier commands.
                await each.get("end")
                await nodes[0].write(["set", "end", 1])
                while "end" in each.entries:
                    await asyncio.sleep(0.01)
                assert {await each.get(str(n)) for n in range(150)} == {2}

    asyncio.run(main())
