"""A full disk: writes are refused, reads go on, and room makes all well again."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
import sqlite3
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred, DeferredList, gatherResults
from twisted.internet.task import deferLater

from raft.client import RaftClient
from raft.codec import PLAIN
from raft.errors import RaftError, StorageFull, Timeout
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
        # A real volume has this block size. A small image would get blocks of 1 KiB.
        script = 'truncate -s "$1" "$2" && mkfs.ext4 -q -b 4096 "$2" && mount -o loop "$2" "$3"'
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


class Lagging:
    """Three SQLite nodes, of which one has a small disk and misses writes."""

    def __init__(self, cluster: ProcessCluster, mount: Callable[[Path, int], None]) -> None:
        self.cluster, self.node = cluster, [*cluster.nodes.values()][-1]
        self.ballast, self.count = self.node.data_directory / "ballast", 0
        mount(self.node.data_directory, 96 << 20)

    async def begin(self, connect: Callable[..., RaftClient]) -> None:
        await self.cluster.start()
        self.client = connect(self.cluster)
        await self.client.write(["execute", "CREATE TABLE t (id, b)"], 20.0)
        await self.cluster.wait_until_equal()
        self.cluster.kill(self.node.id)

    async def insert(self, count: int, value: str = "?2") -> None:
        sql = f"INSERT INTO t VALUES (?1, coalesce({value}, ?2))"
        for _ in range(count):
            await self.client.write(["execute", sql, [self.count, os.urandom(50_000)]], 20.0)
            self.count += 1

    async def stays_up_and_reports_a_full_disk(self) -> None:
        async def is_reported() -> bool:
            assert self.node.running, self.node.log[-2000:]
            statuses = (await self.cluster.statuses()).values()
            kinds = [[it["kind"] for it in each["problems"]] if each else [] for each in statuses]
            return all("disk-full" in each for each in kinds)

        await self.cluster.until(is_reported, 30.0, "the full disk is not reported")
        # The report must outlast the node's next attempt.
        for _ in range(12):
            await deferLater(reactor, 0.5)
            assert await is_reported()

    async def sends_readers_to_other_nodes(self) -> None:
        client = RaftClient(sorted(self.cluster.addresses, key=self.node.address.__ne__))
        began = time.monotonic()
        query = ["query", "SELECT count(*) FROM t"]
        try:
            found = await client.read(query, 20.0, consistency="linearizable")
        finally:
            await client.close()
        assert found["rows"] == [[self.count]]
        assert time.monotonic() - began < 10

    async def restarts_and_resumes(self) -> None:
        await self.stays_up_and_reports_a_full_disk()
        await self.sends_readers_to_other_nodes()
        for number in (signal.SIGKILL, signal.SIGTERM):
            self.cluster.kill(self.node.id, number)
            while self.node.running:
                await deferLater(reactor, 0.05)
            # Another program takes whatever the stop has freed.
            fill_up(self.ballast)
            await self.cluster.restart(self.node.id)
            await self.insert(1)
            await self.stays_up_and_reports_a_full_disk()
        await self.resumes()

    async def resumes(self) -> None:
        self.ballast.unlink()
        await self.insert(1)
        await self.cluster.wait_until_equal(timeout_seconds=60.0)

        async def has_space() -> bool:
            return not (await self.cluster.status(self.node.id))["storage_full"]

        await self.cluster.until(has_space, 10.0, "the disk still counts as full")
        found = []
        for node in self.cluster.nodes.values():
            (path,) = node.data_directory.glob("machine/*.sqlite")
            with contextlib.closing(sqlite3.connect(path)) as database:
                found.append([(id, hash(b)) for id, b in database.execute("SELECT * FROM t")])
        assert found[0] == found[1] == found[2]
        assert [id for id, _ in found[0]] == list(range(self.count))


@pytest.fixture(params=["tmpfs", "ext4"])
def mount(request: pytest.FixtureRequest, mounts: Mounts) -> Callable[[Path, int], None]:
    return mounts.mount if request.param == "tmpfs" else mounts.mount_ext4


@pytest.mark.deep
@pytest.mark.deadline(180)
@pytest.mark.parametrize("value", ["?2", "zeroblob(3000000)"], ids=["small", "above-the-spare"])
@pytest_twisted.ensureDeferred
async def test_a_database_that_catches_up_from_the_log_waits_for_space(
    value, mount, make_cluster, connect
):
    """D4: the node restarts with many entries that it has stored and cannot apply."""
    lagging = Lagging(make_cluster(machine="sqlite", settings={"segment_bytes": 1 << 20}), mount)
    await lagging.begin(connect)
    await lagging.insert(4, value)
    await lagging.insert(160)
    fill_up(lagging.ballast, 5 << 20)
    lagging.node.start()
    await lagging.restarts_and_resumes()


@pytest.mark.deep
@pytest.mark.deadline(180)
@pytest.mark.parametrize("left_mib", [4, 12], ids=["file", "database"])
@pytest_twisted.ensureDeferred
async def test_a_database_that_needs_a_snapshot_waits_for_space(
    left_mib, mount, make_cluster, connect
):
    """D4: either the snapshot's file of 8 MB does not fit, or the database that it contains."""
    settings = {"segment_bytes": 1 << 20, "trailing_bytes": 0}
    lagging = Lagging(make_cluster(machine="sqlite", settings=settings), mount)
    await lagging.begin(connect)
    await lagging.insert(160)
    for id in lagging.cluster.running:
        await lagging.client.take_snapshot(id)
    fill_up(lagging.ballast, left_mib << 20)
    lagging.node.start()
    await lagging.restarts_and_resumes()
    assert [*lagging.node.data_directory.glob("machine/database-0000000002.sqlite")]


@pytest.mark.deep
@pytest.mark.deadline(120)
@pytest_twisted.ensureDeferred
async def test_a_follower_waits_for_space_for_a_message_that_exceeds_a_segment(
    mount, make_cluster, connect
):
    """D4: there is space for the spare, but not for the entries of one message."""
    cluster = make_cluster(settings={"segment_bytes": 1 << 17})
    *_, node = cluster.nodes.values()
    mount(node.data_directory, 16 << 20)
    await cluster.start()
    await cluster.wait_until_equal()
    cluster.kill(node.id)
    client = connect(cluster)
    for number in range(40):
        await client.write(["set", f"key {number}", bytes(50_000)], 20.0)
    fill_up(ballast := node.data_directory / "ballast", 20_000)
    node.start()

    async def is_full() -> bool:
        assert node.running, node.log[-2000:]
        return (await cluster.status(node.id) or {}).get("storage_full")

    await cluster.until(is_full, 20.0, "the disk is never full")
    await deferLater(reactor, 2.0)
    assert await is_full()
    ballast.unlink()
    await cluster.wait_until_equal()


@pytest.mark.deep
@pytest.mark.deadline(180)
@pytest_twisted.ensureDeferred
async def test_a_database_that_catches_up_with_a_restored_backup_waits_for_space(
    mount, make_cluster, connect, tmp_path
):
    """D4: the log has space for the backup of 8 MB, but its database does not fit as well."""
    lagging = Lagging(make_cluster(machine="sqlite", settings={"segment_bytes": 1 << 20}), mount)
    await lagging.begin(connect)
    await lagging.cluster.restart(lagging.node.id)
    await lagging.insert(160)
    await lagging.client.backup(str(tmp_path / "backup"))
    await lagging.cluster.wait_until_equal()
    lagging.cluster.kill(lagging.node.id)
    await lagging.client.restore(str(tmp_path / "backup"), replace=True)
    lagging.client = connect(lagging.cluster)
    fill_up(lagging.ballast, 13 << 20)
    lagging.node.start()
    await lagging.restarts_and_resumes()


@pytest.mark.deep
@pytest.mark.deadline(120)
@pytest_twisted.ensureDeferred
async def test_an_only_node_without_a_spare_starts_with_unapplied_entries(
    mount, make_cluster, connect
):
    """D4: a power failure has undone the last commits of the database, which are not synced."""
    cluster = make_cluster(size=1, machine="sqlite", settings={"segment_bytes": 4 << 20})
    (node,) = cluster.nodes.values()
    mount(directory := node.data_directory, 48 << 20)
    await cluster.start()
    client, count = connect(cluster), ["query", "SELECT count(*) FROM t"]
    await client.write(["execute", "CREATE TABLE t (b)"], 20.0)
    await cluster.stop()
    (database,) = directory.glob("machine/*")
    earlier = database.read_bytes()
    await cluster.start()
    for _ in range(50):
        await client.write(["execute", "INSERT INTO t VALUES (zeroblob(100000))"], 20.0)
    await cluster.stop()
    database.write_bytes(earlier)
    # The log has used up its spare, and only the `-shm` file and a few rows fit.
    max(directory.glob("log-*.wal")).unlink()
    for left_bytes in (300_000, 0):
        fill_up(directory / "ballast", left_bytes)
        await cluster.start()
        await deferLater(reactor, 2.0)
        assert (await cluster.status(node.id) or {}).get("storage_full"), node.log[-2000:]
        assert (await client.read(count, 5.0, consistency="local"))["rows"][0][0] < 50
        with pytest.raises(RaftError, match="its disk is full"):
            await client.read(count, 2.0)
        first = (await cluster.status(node.id))["problems"][0]
        assert "is full" in first["title"] + first["effect"]
        if left_bytes:
            await cluster.stop()
    (directory / "ballast").unlink()
    assert (await client.read(count, 20.0))["rows"] == [[50]]


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_database_without_a_spare_starts_again_and_again_on_a_full_disk(
    mount, make_cluster, connect
):
    """D4: another program takes the space of the `-shm` file, which SQLite deletes."""
    cluster = make_cluster(size=1, machine="sqlite", settings={"segment_bytes": 4 << 20})
    (node,) = cluster.nodes.values()
    mount(directory := node.data_directory, 32 << 20)
    await cluster.start()
    client = connect(cluster)
    await client.write(["execute", "CREATE TABLE t AS SELECT 7"], 20.0)
    await deferLater(reactor, 1.0)
    await cluster.stop()
    max(directory.glob("log-*.wal")).unlink()
    for _ in range(3):
        fill_up(directory / "ballast")
        await cluster.start()
        read = await client.read(["query", "SELECT * FROM t"], 5.0, consistency="local")
        assert read["rows"] == [[7]]
        await cluster.stop()


@pytest.mark.deep
@pytest_twisted.ensureDeferred
async def test_a_command_that_fits_on_no_disk_stops_the_node_and_names_the_way_out(
    mounts, make_cluster, connect
):
    cluster = make_cluster(size=1, machine="sqlite", settings={"segment_bytes": 1 << 20})
    (node,) = cluster.nodes.values()
    mounts.mount(node.data_directory, 16 << 20)
    await cluster.start()
    client = connect(cluster)
    await client.write(["execute", "CREATE TABLE t (b)"], 20.0)
    rows = ", ".join(["(zeroblob(1000000))"] * 30)
    with contextlib.suppress(RaftError):
        await client.write(["execute", f"INSERT INTO t VALUES {rows}"], 2.0)

    async def has_stopped() -> bool:
        return not node.running

    await cluster.until(has_stopped, 20.0, "the node waits for ever")
    assert "raft skip" in node.log.splitlines()[-1]


def fill_up(path: Path, left_bytes: int = 0) -> None:
    """Leave not a byte of the disk, or `left_bytes`."""
    with path.open("ab", buffering=0) as file:
        with contextlib.suppress(OSError):
            while file.write(bytes(4096)):
                pass
        file.truncate(file.tell() - left_bytes)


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
