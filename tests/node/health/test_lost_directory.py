"""A node whose data directory is gone says so, takes no writes, and can still be backed up."""

import os
import random
import shutil

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred
from twisted.internet.threads import deferToThread

from raft import RaftClient
from raft.blocking import BlockingClient
from raft.core.options import Options
from raft.errors import NodeStopped, Overloaded, RaftError, StorageFull
from raft.machines.kv import KeyValueStore
from raft.machines.sqlite import SQLiteDatabase
from raft.node.health import lost_directory
from raft.transport.ports import address_of
from tests.node.running import Nodes, outcome, until

LARGE = random.Random(1).randbytes(1_500_000)


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.setattr(lost_directory, "PERIOD_SECONDS", 0.05)
    nodes = Nodes(tmp_path)
    yield nodes
    pytest_twisted.blockon(Deferred.fromCoroutine(nodes.stop()))


def delete(path):
    # A thread of the node may create its checkpoint after the directory has been listed.
    shutil.rmtree(path, ignore_errors=True)
    if path.exists():
        shutil.rmtree(path)


def empty(path, pattern="**/*"):
    for each in path.glob(pattern):
        if each.is_file():
            each.unlink()


def replace_with_copy(path):
    shutil.copytree(path.rename(path.with_name("moved")), path)


LOSSES = {
    "deleted": delete,
    "emptied": empty,
    "copied": replace_with_copy,
    "log": lambda path: empty(path, "*.wal"),
    "identity": lambda path: empty(path, "identity"),
}


async def lose(nodes, node, how="deleted"):
    # A segment that is being prepared would make the deletion fail.
    await until(lambda: node.components.storage._writer.spare)
    LOSSES[how](nodes.path / node.id)
    await until(lambda: node.status()["directory_lost"])


def advice(node):
    found = [each for each in node.status()["problems"] if each["kind"] == "directory-lost"]
    return " ".join(step["run"] for each in found for step in each["remedy"])


async def restored(nodes, node, **changes):
    """Take a backup through the client port of `node`, and return a new node with its state."""
    client, path = RaftClient(address_of(node.client_port)), str(nodes.path / "saved")
    try:
        await client.backup(path, 8)
    finally:
        await client.close()
    (new,) = await nodes.found("z", **changes)
    await new.restore(path)
    return new


@pytest.mark.parametrize("how", LOSSES)
@pytest_twisted.ensureDeferred
async def test_the_only_node_refuses_writes_and_saves_its_state(nodes, how):
    (node,) = await nodes.found("a")
    await node.write(["set", "large", LARGE])
    await lose(nodes, node, how)
    for refused in (node.write(["set", "k", 1]), node.take_snapshot()):
        with pytest.raises(StorageFull, match="deleted or moved"):
            await refused
    assert "deleted or moved" in node.unready()
    assert "raft backup" in advice(node)
    assert "disk" not in str(node.status()["problems"])
    for each in (await restored(nodes, node), node):
        assert await each.read(["get", "large"]) == LARGE


@pytest.mark.parametrize("how", ["deleted", "emptied"])
@pytest_twisted.ensureDeferred
async def test_a_deleted_database_is_saved_from_its_open_connection(nodes, how):
    (node,) = await nodes.found("a", machine=SQLiteDatabase(nodes.path / "a" / "sqlite"))
    await node.write(["execute", "CREATE TABLE t (v)"])
    await node.write(["execute", "INSERT INTO t VALUES (?)", [LARGE]])
    await lose(nodes, node, how)
    query = ["query", "SELECT substr(v, -1000) FROM t"]
    assert "deleted or moved" in str(await outcome(node.read(query)))
    new = await restored(nodes, node, machine=SQLiteDatabase(nodes.path / "z" / "sqlite"))
    assert (await new.read(query))["rows"] == [[LARGE[-1000:]]]


@pytest_twisted.ensureDeferred
async def test_writes_resume_and_last_once_the_directory_is_moved_back(nodes, monkeypatch):
    # The next segment is needed before the periodic check has noticed anything.
    monkeypatch.setattr(lost_directory, "PERIOD_SECONDS", 1000)
    (node,) = await nodes.found("a")
    moved = (nodes.path / "a").rename(nodes.path / "moved")
    results = [await outcome(node.write(["set", "k", bytes(10_000)])) for _ in range(40)]
    assert isinstance(results[-1], StorageFull)
    moved.rename(nodes.path / "a")
    node.components.health.directory_watch.due = 0
    await until(lambda: not node.status()["storage_full"])
    await node.write(["set", "k", LARGE])
    await node.stopService()
    node = nodes.start("a", options=Options())
    assert await node.read(["get", "k"], 8, retry=True) == LARGE


@pytest_twisted.ensureDeferred
async def test_a_cluster_serves_while_a_majority_has_its_directories(nodes):
    await nodes.found()
    first = await nodes.leader()
    await lose(nodes, first)
    second = await nodes.leader(each.id for each in nodes.others(first))
    await second.write(["set", "k", 1])
    await until(lambda: f"--replace {first.id}" in advice(second))
    for node in nodes.others(first):
        await lose(nodes, node)
    assert isinstance(await outcome(second.write(["set", "k", 2])), StorageFull)
    await until(lambda: advice(first).count("raft backup") == 3)
    assert await (await restored(nodes, first)).read(["get", "k"]) == 1


@pytest_twisted.ensureDeferred
async def test_a_backup_that_was_given_up_does_not_block_the_next(nodes):
    (node,) = await nodes.found("a")
    for key in "abc":
        await node.write(["set", key, LARGE])
    await lose(nodes, node)
    for count in (0, 1):
        name, *_ = await node.components.frontend.backups.begin(3)
        for number in range(count):
            await node.components.frontend.backups.chunk(name, number)
        with pytest.raises(Overloaded):
            await node.components.frontend.backups.begin(3)
        node.components.frontend.backups.end(name)
        await until(lambda: not node.components.snapshots.is_taking)
    assert await (await restored(nodes, node)).read(["get", "c"]) == LARGE


class FailsLate(KeyValueStore):
    def snapshot(self):
        yield LARGE
        raise TypeError("secret")


@pytest.mark.parametrize("is_lost", [False, True])
@pytest_twisted.ensureDeferred
async def test_a_backup_names_the_exception_of_its_snapshot(nodes, logged_errors, is_lost):
    (node,) = await nodes.found("a", machine=FailsLate())
    if is_lost:
        await lose(nodes, node)
    with pytest.raises(RaftError, match=r"snapshot\(\) raised TypeError on a; the log") as caught:
        await restored(nodes, node)
    assert "secret" not in str(caught.value)
    assert not list(nodes.path.glob("*saved*"))
    assert len(logged_errors.flush(TypeError)) == 1


@pytest_twisted.ensureDeferred
async def test_a_requested_snapshot_names_its_exception(nodes, logged_errors):
    (node,) = await nodes.found("a", machine=FailsLate())
    client = RaftClient(address_of(node.client_port))
    error = await outcome(client.take_snapshot("a", 8))
    await client.close()
    assert "snapshot() raised TypeError on a" in str(error)
    assert len(logged_errors.flush(TypeError)) == 1


class NeverEnds(KeyValueStore):
    def snapshot(self):
        while True:
            yield b""


@pytest_twisted.ensureDeferred
async def test_an_endless_backup_blocks_neither_reads_nor_the_stop(nodes):
    (node,) = await nodes.found("a", machine=NeverEnds())
    await node.write(["set", "k", 1])
    await lose(nodes, node)
    saving = node.backup(str(nodes.path / "saved"))
    await until(
        lambda: any(each.is_busy for each in node.components.frontend.backups._open.values())
    )
    assert await node.read(["get", "k"]) == 1
    await node.stopService()
    assert isinstance(await outcome(saving), NodeStopped)
    assert not list(nodes.path.glob("*saved*"))


@pytest_twisted.ensureDeferred
async def test_the_backup_works_at_the_end_of_a_segment(nodes):
    await nodes.found()
    first = await nodes.leader()
    follower, intact = nodes.others(first)
    writers = [each.components.storage._writer for each in (first, follower)]
    while not all(each.offset > each.segment.size_bytes * 7 // 8 for each in writers):
        await first.write(["set", "k", bytes(writers[0].segment.size_bytes // 50)])
    await until(lambda: follower.replica.last_applied == first.replica.last_applied)
    await lose(nodes, follower)
    await lose(nodes, first)
    await nodes.leader([intact.id])
    assert await (await restored(nodes, intact)).read(["get", "k"])


@pytest.mark.parametrize("how", ["deleted", "newest segment"])
@pytest_twisted.ensureDeferred
async def test_a_restarted_node_goes_on_into_its_spare_segment_and_remembers_its_loss(nodes, how):
    (node,) = await nodes.found("a")
    await until(lambda: node.components.storage._writer.spare)
    await node.stopService()
    node = nodes.start("a")
    await node.when_leader()
    writer = node.components.storage._writer
    await until(lambda: node.components.storage.room_bytes)
    delete(nodes.path / "a") if how == "deleted" else os.unlink(writer.segment.path)
    await until(lambda: node.status()["directory_lost"])
    # As the first entries of a term do, if the segment is nearly full.
    writer.roll(0)
    assert (node.components.storage.check_lost(), node.failure) == (True, None)


@pytest_twisted.ensureDeferred
async def test_the_timeout_of_each_client_names_the_storage(nodes):
    started = await nodes.found()
    addresses = [address_of(each.client_port) for each in started]
    client, blocking = RaftClient(addresses), BlockingClient(addresses)
    await client.write(["set", "a", 1])
    await deferToThread(blocking.write, ["set", "a", 1])
    for node in started:
        await lose(nodes, node)
    calls = [each.write_once(["set", "a", 2], 2) for each in started]
    calls += [client.write(["set", "a", 2], 2), deferToThread(blocking.write, ["set", "a", 2], 2)]
    texts = [str(await outcome(each)) for each in calls]
    await client.close()
    await deferToThread(blocking.close)
    assert [each for each in texts if "was deleted or moved" not in each] == []
