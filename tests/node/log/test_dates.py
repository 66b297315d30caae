"""`context.date` is the leader's wall clock, the same on every node and at each replay."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec
import pytest
from pytest_twisted import ensureDeferred
from zope.interface import implementer

from raft.codec import PLAIN
from raft.formats.backup_file import BackupWriter, encode_meta
from raft.formats.records import NO_OP_PAYLOAD, Kind, encode
from raft.interfaces import Context, IRevivedStateMachine, Value
from raft.node.recovery import restorations as restore_file
from raft.replica import Replica
from raft.testing import SimCluster, check_determinism
from raft.testing.cluster.in_process import InProcessCluster
from raft.testing.cluster.whole_node import EPOCH
from tests.node.running import Nodes

DAY = timedelta(days=1)
SOON = pytest.approx(0, abs=0.5)


@implementer(IRevivedStateMachine)
class Diary:
    """Keeps the date of each command, in seconds since 1970."""

    def __init__(self) -> None:
        self.dates: list[float] = []

    def apply(self, command: Value, context: Context) -> Value:
        assert context.date.tzinfo is UTC
        self.dates.append(context.date.timestamp())
        return self.dates[-1]

    def revived(self, context: Context) -> None:
        self.apply(None, context)

    def query(self, query: Value) -> Value:
        return list(self.dates)

    def snapshot(self) -> Iterable[bytes]:
        return [msgspec.msgpack.encode(self.dates)]

    def restore(self, chunks: Iterator[bytes]) -> None:
        self.dates = msgspec.msgpack.decode(b"".join(chunks))


def date_after(no_op: bytes, time_us: int) -> datetime:
    machine = Diary()
    command = encode(2, 1, time_us, Kind.COMMAND, PLAIN.encode(None))
    Replica(machine).apply(encode(1, 1, 0, Kind.NO_OP, no_op) + command, deadline=float("inf"))
    return datetime.fromtimestamp(int(machine.dates[0]), UTC)


def test_the_date_is_that_of_the_last_no_op_and_the_time_since() -> None:
    no_op = b"sixteen bytes..." + (1_700_000_000_000_000).to_bytes(8, "little")
    assert date_after(no_op, 100_000_000) == datetime(2023, 11, 14, 22, 15, tzinfo=UTC)


def test_entries_of_a_release_without_dates_are_of_1970() -> None:
    assert date_after(b"sixteen bytes...", 100_000_000) == datetime(1970, 1, 1, tzinfo=UTC)


def test_an_impossible_clock_fails_no_command() -> None:
    assert date_after(NO_OP_PAYLOAD.pack(b"", -(1 << 62)), 0).year == 1970
    context = Replica(Diary())._context
    context.seed = NO_OP_PAYLOAD.pack(b"", 1 << 62)
    assert context.date.year == 9999


def test_all_nodes_keep_the_same_dates_through_faults() -> None:
    with SimCluster(Diary, seed=3) as cluster:
        for _ in range(3):
            leader = cluster.leader
            assert cluster.write(None) - EPOCH - cluster.seconds == SOON
            cluster.snapshot(leader)
            cluster.write(None)
            cluster.crash(leader)
            # The cluster's time stands still during the election.
            cluster.run(5)
            cluster.restart(str(leader))
            cluster.settle()
        first, *others = (machine.dates for machine in cluster.machines().values())
        assert len(first) == 6
        assert others == [first] * 2


class Strict(Diary):
    def apply(self, command: Value, context: Context) -> Value:
        if context.date.year != 2023:
            raise MemoryError("the date is unknown")
        return super().apply(command, context)


def test_the_check_of_determinism_gives_dates() -> None:
    check_determinism(Strict, [None] * 12, processes=0)


@pytest.mark.parametrize("step", [DAY, -DAY])
def test_the_next_command_follows_a_wall_clock_that_was_set(step: timedelta) -> None:
    with InProcessCluster(Diary) as cluster:
        client, leader = cluster.client(), cluster.nodes[str(cluster.leader)]

        def entries_of_a_write() -> int:
            before = leader.replica.last_applied
            date: Any = cluster.run(client.write(None))
            assert date - cluster.date.timestamp() == SOON
            return leader.replica.last_applied - before

        entries_of_a_write()
        cluster.advance(3)
        assert entries_of_a_write() == 1
        cluster.date += step
        assert [entries_of_a_write(), entries_of_a_write()] == [2, 1]
        assert leader.replica.last_time_us < 60_000_000


@pytest.mark.integration
@ensureDeferred
async def test_a_restored_backup_moves_the_time_and_not_the_date(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A wall clock that is set meanwhile does not end the restoration."""
    monkeypatch.setattr(restore_file, "CHUNK_BYTES", 10)
    nodes, year_us = Nodes(tmp_path), 365 * 86_400_000_000
    try:
        (node,) = await nodes.found("a", machine=Diary())
        saved = await node.backup(str(tmp_path / "now"))
        meta = msgspec.structs.replace(saved, time_us=year_us)
        writer = BackupWriter.open(str(tmp_path / "later"), encode_meta(meta))
        writer.write(b"".join(node.replica.snapshot()[1]))
        writer.commit()
        encoding, began = node.turn.log.encoding, datetime.now(UTC).timestamp()
        date = encoding.date
        encoding.date = lambda: date() + (60 if node.replica.restorations.current else 0)
        await node.restore(str(tmp_path / "later"))
        await node.write(None)
        dates: Any = await node.read(None)
        assert node.replica.last_time_us >= year_us
        assert len(dates) == 2
        assert all(began - 1 < each < datetime.now(UTC).timestamp() + 1 for each in dates)
    finally:
        await nodes.stop()
