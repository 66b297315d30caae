"""The examples do what they say: each is run as its reader would run it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.utils import getProcessOutputAndValue

import raft
from raft.node import registry
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE
from tests.node.running import until

pytestmark = [pytest.mark.integration, pytest.mark.deadline(40)]

ROOT = Path(__file__).parents[1]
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
