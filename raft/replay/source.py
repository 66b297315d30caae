"""The input of a replay: one of a stopped node's snapshots, and a range of its entries."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import frozen

from raft import add_ons
from raft.errors import BadConfiguration, StorageDamaged
from raft.storage.repair.inspection import StoppedLog


@frozen
class Source:
    """The snapshot and the entries of one replay.

    Attributes:
        log: the open data directory.
        snapshot_index: the index of the starting snapshot, or 0 for the initial state.
        first_index: the first entry that is recorded and compared.
        last_index: the last entry that is applied.
        later_snapshots: the indexes of the node's snapshots within the replayed range.
        notes: messages for the user about this data.
    """

    log: StoppedLog
    snapshot_index: int
    first_index: int
    last_index: int
    later_snapshots: tuple[int, ...]
    notes: tuple[str, ...]

    @classmethod
    def of(
        cls,
        log: StoppedLog,
        first: int | None = None,
        last: int | None = None,
        as_a_node: bool = False,
    ) -> Source:
        """Return the `Source` for replaying the entries `first` to `last`, by default all possible.

        It starts from the newest snapshot before `first`, or else from the initial state. With
        `as_a_node`, `first` defaults to the entry after the newest snapshot.

        Raises:
            BadConfiguration: the data does not reach from `first` to `last`.
        """
        summary = log.summary
        starts, notes = _starts(log)
        reach = (
            f"{summary.path} has the states after the entries {starts[0]} to {summary.last_index}"
            if starts[0]
            else f"the log of {summary.path} ends with entry {summary.last_index}"
        )
        last = summary.last_index if last is None else last
        if last > summary.last_index:
            raise BadConfiguration(f"--to {last} is beyond the log: {reach}")
        if last < starts[0]:
            raise BadConfiguration(f"--to {last} is before the oldest snapshot: {reach}")
        if first is None:
            first = (max(each for each in starts if each <= last) if as_a_node else starts[0]) + 1
        if first <= starts[0]:
            raise BadConfiguration(f"--from {first} is not after the oldest snapshot: {reach}")
        if first > last + 1:
            raise BadConfiguration(f"--from {first} is after the last entry to replay, {last}")
        start = max(each for each in starts if each < first)
        later = tuple(each for each in starts if start < each <= last)
        return cls(log, start, first, last, later, (*notes, *_remarks(log)))

    @property
    def committed_index(self) -> int:
        """The last index known to be committed. Nodes do not store their commit index."""
        summary = self.log.summary
        is_alone = summary.configuration.majority({summary.identity.server_id})
        if is_alone and not summary.is_repairing:
            # No other node can replace an entry of the only voter.
            return summary.last_index
        compared = summary.divergence.compared_index if summary.divergence else 0
        return min(max(summary.committed, compared), summary.last_index)


def _starts(log: StoppedLog) -> tuple[list[int], list[str]]:
    """Return the sorted indexes at which a replay can start, and notes on damaged snapshots."""
    summary = log.summary
    starts, notes = [0] if summary.first_index == 1 else [], []
    for index in sorted(log.snapshots.indexes()):
        if index < summary.first_index - 1:
            continue
        try:
            if index != summary.snapshot_index:
                log.snapshots.verify(index)
        except StorageDamaged as error:
            notes.append(f"{error.path} is damaged, and is not used.")
            continue
        # A newer snapshot is valid only once the log has recorded it.
        if index <= summary.snapshot_index:
            starts.append(index)
    if starts[1:] and log.snapshots.verify(starts[-1]).machine == "objects":
        is_former = add_ons.load(add_ons.IS_FORMER_CLASS)
        # A class that has switched to `Durable` under 0.10 has kept what came before the switch.
        while starts[1:] and is_former(
            log.snapshots.verify(starts[0]) if starts[0] else None,
            log.records(1, summary.last_index + 1),
        ):
            del starts[0]
    return starts, notes


def _remarks(log: StoppedLog) -> Iterator[str]:
    summary = log.summary
    if log.dropped_bytes:
        yield (
            f"The log ends with a torn write after entry {summary.last_index}. It is left out, as "
            "at a start of the node."
        )
    if summary.is_pending:
        yield "A recovery was begun. Its entries are in the log after the next start of the node."
    if summary.is_repairing:
        yield f"The log is being repaired, and lacks entries up to {summary.lost[1]}."
    if (found := summary.divergence) is not None:
        at = "at" if found.is_exact else "at or before"
        yield f"The node is marked as diverged {at} entry {found.index}."
