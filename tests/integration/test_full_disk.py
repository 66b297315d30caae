"""A full disk: writes are refused, reads go on, and room makes all well again."""

from __future__ import annotations

import contextlib
import ctypes
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, DeferredList, gatherResults

from raft.client import RaftClient
from raft.codec import PLAIN
from raft.errors import StorageFull, Timeout
from raft.testing.ledger import Ledger, read_everything
from raft.testing.processes import ProcessCluster
from raft.transport.client.dialling import dial

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.deadline(60)]

SIZE_BYTES = 4 << 20
BALLAST_BYTES = 2 << 20
SEGMENT_BYTES = 1 << 16
VALUE = "x" * 4000


class Mounts:
    """Small file systems in memory, unmounted at the end."""

    def __init__(self) -> None:
        self._library = ctypes.CDLL(None, use_errno=True)
        self._mounted: list[Path] = []

    def mount(self, path: Path, size_bytes: int) -> None:
        path.mkdir(mode=0o700)
        options = f"size={size_bytes},mode=0700".encode()
        if self._library.mount(b"tmpfs", os.fsencode(path), b"tmpfs", 0, options) != 0:
            pytest.skip(f"no file system may be mounted: {os.strerror(ctypes.get_errno())}")
        self._mounted.append(path)

    def mount_ext4(self, path: Path, size_bytes: int) -> None:
        path.mkdir(mode=0o700)
        image = path.with_suffix(".image")
        script = 'truncate -s "$1" "$2" && mkfs.ext4 -q "$2" && mount -o loop "$2" "$3"'
        arguments = ["sh", "-c", script, "sh", str(size_bytes), image, path]
        if (done := subprocess.run(arguments, capture_output=True, text=True)).returncode:
            pytest.skip(f"no image may be mounted: {done.stderr}")
        self._mounted.append(path)

    def unmount(self) -> None:
        detach = 2
        for path in self._mounted:
            self._library.umount2(os.fsencode(path), detach)


@pytest.fixture
def mounts() -> Iterator[Mounts]:
    mounts = Mounts()
    yield mounts
    mounts.unmount()


@pytest_twisted.ensureDeferred
async def test_a_full_disk_refuses_writes_and_serves_reads(
    mounts: Mounts,
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
) -> None:
    """D8: what is refused as StorageFull is definitely not applied; what was kept is served.

    sc-F8.
    """
    cluster = make_cluster(settings={"segment_bytes": SEGMENT_BYTES})
    for node in cluster.nodes.values():
        mounts.mount(node.data_directory, SIZE_BYTES)
        (node.data_directory / "ballast").write_bytes(bytes(BALLAST_BYTES))
    await cluster.start()
    client, ledger = connect(cluster), Ledger()
    while await fill(client, ledger):
        pass
    assert await refusals(cluster) == [StorageFull] * 3
    assert await client.read(["get", "key 0"], 10.0) == VALUE
    for id, status in (await cluster.statuses()).items():
        assert status is not None, cluster.node(id).log
        assert status["failure"] == ""
    for node in cluster.nodes.values():
        (node.data_directory / "ballast").unlink()

    async def written() -> bool:
        return await ledger.write(client, "there is room", 1, 1.0)

    await cluster.until(written, 20.0, "writes are refused although there is room")
    await cluster.wait_until_equal()
    assert list(ledger.differences(await read_everything(client, 10.0))) == []


@pytest_twisted.ensureDeferred
async def test_a_leader_with_a_full_disk_hands_the_lead_to_one_with_room(
    mounts: Mounts,
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
) -> None:
    """D4, sc-F8: two nodes have room, and take writes; the status names the third and its disk."""
    cluster = make_cluster(settings={"segment_bytes": SEGMENT_BYTES})
    for node in cluster.nodes.values():
        mounts.mount(node.data_directory, SIZE_BYTES)
    await cluster.start()
    client = connect(cluster)
    await client.write(["set", "k", 0], 10.0)
    (full, _) = await client.leader()
    fill_up(cluster.node(full).data_directory / "ballast")
    for number in range(60):
        await client.write(["set", "k", f"{number} {VALUE}"], 20.0)
    statuses = await cluster.statuses()
    told = {id: status["storage_full"] for id, status in statuses.items() if status}
    assert told == {id: id == full for id in cluster.nodes}
    assert statuses[full]["data_directory"] == str(cluster.node(full).data_directory)
    assert (await client.leader())[0] != full


@pytest.mark.deadline(120)
@pytest_twisted.ensureDeferred
async def test_a_leader_that_is_elected_on_full_disks_serves_reads(
    mounts: Mounts,
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
) -> None:
    """D4, R1: it needs the first entry of its term on a majority."""
    cluster = make_cluster(settings={"segment_bytes": 4 * SEGMENT_BYTES})
    for node in cluster.nodes.values():
        mounts.mount(node.data_directory, SIZE_BYTES)
    await cluster.start()
    client, ledger = connect(cluster), Ledger()
    await client.write(["set", "k", 1], 20.0)

    async def have_spares() -> bool:
        return all(len([*n.data_directory.glob("log-*.wal")]) > 1 for n in cluster.nodes.values())

    await cluster.until(have_spares, 20.0, "a node prepares no segment")
    for node in cluster.nodes.values():
        fill_up(node.data_directory / "ballast")
    while await ledger.write(client, f"key {ledger.count}", VALUE, 1.0):
        assert ledger.count < SIZE_BYTES // len(VALUE), "the disk is never full"
    cluster.kill(await cluster.wait_for_leader())
    assert await client.read(["get", "k"], 20.0) == 1


@pytest_twisted.ensureDeferred
async def test_nodes_start_on_a_disk_without_a_byte_left(
    mounts: Mounts,
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
) -> None:
    """D4, sc-F8: each start is noted, and the starts of others that it sees.

    They found no room for that, and ended; so a full disk outlived no restart.
    """
    cluster = make_cluster(settings={"segment_bytes": SEGMENT_BYTES})
    for node in cluster.nodes.values():
        mounts.mount(node.data_directory, SIZE_BYTES)
    await cluster.start()
    client = connect(cluster)
    await client.write(["set", "k", 1], 10.0)
    for node in cluster.nodes.values():
        fill_up(node.data_directory / "ballast")
    for _ in range(3):
        for id in cluster.nodes:
            cluster.kill(id)
        await cluster.start()
        assert await client.read(["get", "k"], 10.0) == 1
    await cluster.wait_until_equal()


@pytest.mark.parametrize("kind", ["tmpfs", pytest.param("ext4", marks=pytest.mark.deep)])
@pytest.mark.deadline(120)
@pytest_twisted.ensureDeferred
async def test_a_database_on_a_full_disk_answers_reads_restarts_and_resumes(
    kind: str,
    mounts: Mounts,
    make_cluster: Callable[..., ProcessCluster],
    connect: Callable[..., RaftClient],
) -> None:
    """D4: the database gets the space of the log's spare, and keeps each row exactly once."""
    cluster = make_cluster(size=1, machine="sqlite", settings={"segment_bytes": 4 << 20})
    (node,) = cluster.nodes.values()
    (mounts.mount if kind == "tmpfs" else mounts.mount_ext4)(node.data_directory, 32 << 20)
    ballast = node.data_directory / "ballast"
    await cluster.start()
    client, count = connect(cluster), 0
    insert = ["execute", "INSERT INTO t VALUES (zeroblob(300000))"]
    await client.write(["execute", "CREATE TABLE t (b)"], 20.0)

    async def has_spare() -> bool:
        return len([*node.data_directory.glob("log-*.wal")]) > 1

    async def stored() -> int:
        return (await client.read(["query", "SELECT count(*) FROM t"], 20.0))["rows"][0][0]

    await cluster.until(has_spare, 20.0, "the node prepares no segment")
    fill_up(ballast)
    with contextlib.suppress(StorageFull, Timeout):
        while count < 50:
            await client.write(insert, 2.0)
            count += 1
    assert await stored() == count
    assert 0 < count < 50
    # Another program takes the rest, and also the `-shm` file, which a clean stop deletes.
    cluster.kill(node.id)
    for name in node.data_directory.glob("machine/*-shm"):
        name.unlink()
    fill_up(node.data_directory / "more")
    await cluster.start()
    assert await stored() == count
    ballast.unlink()
    await client.write(insert, 20.0)
    assert await stored() == count + 1


def fill_up(path: Path) -> None:
    """Leave not a byte of the disk."""
    with path.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(4096)):
            pass


async def fill(client: RaftClient, ledger: Ledger) -> bool:
    """Write some more; tell whether all of it was acknowledged."""
    numbers = range(ledger.count, ledger.count + 20)
    assert ledger.count < 2 * SIZE_BYTES // len(VALUE), "the disk is never full"
    writes = [
        Deferred.fromCoroutine(ledger.write(client, f"key {number}", VALUE, 2.0))
        for number in numbers
    ]
    return all(await gatherResults(writes))


async def refusals(cluster: ProcessCluster) -> list[type]:
    """Write to the leader itself, without a client that tries again; return what it answers."""
    from twisted.internet import reactor

    leader = await cluster.wait_for_leader()
    connection = await dial(reactor, cluster.node(leader).address)
    try:
        command = PLAIN.encode(["set", "never", 1])
        results = [connection.write_batch([command], 2000) for _ in range(3)]
        ended = await DeferredList(results, consumeErrors=True)
        return [type(result[0]) if succeeded else result.type for succeeded, result in ended]
    finally:
        connection.close()
        await connection.lost
