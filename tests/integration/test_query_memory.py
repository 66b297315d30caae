"""Long queries of many readers keep a node within a memory limit that the kernel enforces."""

from __future__ import annotations

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.no_fork]

LIMIT_BYTES = 128 << 20
READERS, ROWS, TEXT = 20, 10_000, "v" * 600
NOTES = """
from raft.objects import Durable, Table, command, query

class Notes(Durable):
    notes: Table[int, str]

    @command
    def add(self, text: str, count: int) -> None:
        for _ in range(count):
            self.notes[len(self.notes)] = text

    @query(thread=True)
    def report(self) -> list[tuple[int, str]]:
        return list(self.notes.items())
"""


@pytest.fixture
def group():
    """A memory cgroup of 128 MiB without swap, below that of this process."""
    lines = Path("/proc/self/cgroup").read_text().splitlines() if sys.platform == "linux" else []
    own = [each.partition(":memory:/")[2] for each in lines if ":memory:/" in each]
    if not own:
        pytest.skip("this needs the memory controller of cgroup v1")
    made = Path("/sys/fs/cgroup/memory", own[0], f"raft-test-{os.getpid()}")
    try:
        made.mkdir()
    except OSError as error:
        pytest.skip(f"this user cannot make a cgroup: {error}")
    try:
        (made / "memory.limit_in_bytes").write_text(str(LIMIT_BYTES))
        (made / "memory.swappiness").write_text("0")
        yield made
    finally:
        made.rmdir()


def fill_table(client):
    client.write(["execute", "CREATE TABLE notes (id INTEGER PRIMARY KEY, text TEXT)"])
    for _ in range(ROWS // 500):
        client.write(["many", [["INSERT INTO notes (text) VALUES (?)", [TEXT]]] * 500])
    # Readers with different statements start side by side.
    sql = "SELECT id, text FROM notes WHERE id > -{}"
    return lambda reader, number: reader.read(["query", sql.format(number % 10)])["rows"]


def fill_class(client):
    for _ in range(ROWS // 500):
        client.write(["add", {"text": TEXT, "count": 500}])
    return lambda reader, _: reader.read(["report", {}])


@pytest.mark.parametrize(("machine", "fill"), [("sqlite", fill_table), ("notes:Notes", fill_class)])
def test_twenty_readers_of_6_mb_fit_into_128_mib(machine, fill, group, tmp_path, monkeypatch):
    (tmp_path / "notes.py").write_text(NOTES)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    cluster = ProcessCluster(tmp_path, 1, machine=machine)
    ((id, node),) = cluster.nodes.items()

    def count_rows(number):
        with BlockingClient(cluster.addresses, timeout_seconds=30) as reader:
            return [len(report(reader, number)) for _ in range(3)]

    try:
        node.start(lambda: (group / "cgroup.procs").write_text("0"))
        with BlockingClient(cluster.addresses, timeout_seconds=30) as client:
            report = fill(client)
            with ThreadPoolExecutor(READERS) as pool:
                assert list(pool.map(count_rows, range(READERS))) == [[ROWS] * 3] * READERS
            status = client.status(id)
        print(f"The node's peak was {status['most_resident_bytes'] >> 20} MiB.")
        assert status["memory_limit_bytes"] == LIMIT_BYTES
    finally:
        cluster.destroy()
