"""Data opens, whole: directories and a backup of the first release (`make_data.py`)."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from raft.codec import PLAIN
from raft.machines.sqlite import SQLiteDatabase
from raft.transport.ports import address_of
from tests.node.running import Nodes, until

pytestmark = pytest.mark.integration

VALUES: dict[str, Any] = {
    "a NoneType": None,
    "a bool": True,
    "a int": 1 << 63,
    "a float": 0.5,
    "a str": "x" * 5000,
    "a bytes": b"bytes",
    "a list": [1, {"a": b"b"}],
}


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with tarfile.open(Path(__file__).parent / "data.tar.gz") as archive:
        # Python has extraction filters since 3.11.4, and warns without one since 3.12.
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    for directory in ("kv", "sqlite", "sqlite/machine"):
        (tmp_path / directory).chmod(0o700)
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


async def is_whole(node: Any) -> None:
    assert await node.read(["get", "numbers"]) == list(range(40))
    for key, value in VALUES.items():
        assert await node.read(["get", key]) == value
    assert await node.read(["count"]) == 1 + len(VALUES)


@pytest_twisted.ensureDeferred
async def test_a_directory_of_the_key_value_store_opens_whole(nodes: Nodes) -> None:
    """sc-U7: log, snapshot, sessions; and what is written to it stays."""
    node = nodes.start("kv")
    await node.when_leader()
    await is_whole(node)
    (session,) = node.replica.sessions
    assert len(session.results) > 0
    await node.write(["set", "new", 1])
    await node.take_snapshot()
    await node.stopService()
    node = nodes.start("kv")
    await node.when_leader()
    assert await node.read(["get", "new"]) == 1


@pytest_twisted.ensureDeferred
async def test_a_replicated_database_opens_whole(nodes: Nodes, tmp_path: Path) -> None:
    """sc-U7."""
    node = nodes.start("sqlite", SQLiteDatabase(tmp_path / "sqlite" / "machine"))
    await node.when_leader()
    await until(lambda: node.replica.versions.active == node.replica.versions.newest)
    found: Any = await node.read(["query", "SELECT id, a FROM t ORDER BY id"])
    assert found["rows"] == [[1, "text"], [2, 2], [3, 0.5], [4, None], [5, b"bytes"]]
    added: Any = await node.write(["execute", "INSERT INTO t (a) VALUES ('new') RETURNING id"])
    assert added["rows"] == [[6]]


@pytest_twisted.ensureDeferred
async def test_a_backup_is_restored_whole(nodes: Nodes, tmp_path: Path) -> None:
    """sc-U7."""
    (node,) = await nodes.found("a")
    assert address_of(node.client_port)
    await node.restore(str(tmp_path / "kv.backup"))
    await is_whole(node)
    assert node.replica.query(PLAIN.encode(["get", "nothing"])) == ("", PLAIN.encode(None))
