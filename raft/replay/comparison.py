"""Comparison of a replay with a recording, and with the node's own snapshots."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Literal

from attrs import define, field, frozen

from raft.errors import BadConfiguration
from raft.formats.saved_digest import SavedDigest
from raft.replay.recording import Entry, Recording, State
from raft.replay.report import Difference, Report
from raft.replay.source import Source
from raft.replay.states import BYTES, CONTENT, ORDER, StateHash
from raft.replica import Result
from raft.replica.check.columns import Columns, named, rewritten
from raft.replica.digest import Digest
from raft.storage.repair.disaster import first_id
from raft.testing.machine_fault import REWRITES

ReadColumns = Callable[[Collection[str]], Columns | None]
"""Returns the columns of the replay's present state, for the given keys, if it has any."""


@define(eq=False)
class StateComparison:
    """Compares a replay's state hashes with those of a recording, or of the node's snapshots.

    `equal_index` is the last entry after which they were found equal.
    """

    report: Report
    source: Literal["recording", "snapshot"]
    equal_index: int | None = None

    def compare(self, index: int, theirs: StateHash, ours: StateHash) -> None:
        """Compare the state hashes after entry `index`, and add any difference to the report.

        Snapshots that differ only in the order of their bytes, or hashes made by different methods,
        give only a note.
        """
        if theirs.method != ours.method:
            self.report.note(
                "States are not compared: the recording is of another kind of machine."
            )
            return
        self.report.compared_states += 1
        parts = ours.differing(theirs)
        if ours.method == BYTES and parts == [ORDER]:
            self.report.note(
                f"snapshot() gives the same bytes in another order than for the {self.source}. "
                "That is not counted as a difference."
            )
        elif parts:
            named = () if ours.method == BYTES else tuple(parts)
            self.report.add(Difference("state", self.source, index, self.equal_index, parts=named))
            return
        self.equal_index = index

    def compare_columns(self, index: int, theirs: Columns | None, read: ReadColumns) -> None:
        """Name the columns of a hand-written state machine that the replay has rewritten.

        Unlike the bytes of snapshots, columns can be compared after a change of the format.
        """
        ours = theirs and read(theirs.keys)
        if theirs and ours and (places := named(rewritten(theirs, ours))):
            parts = tuple(places.split(", "))
            self.report.add(Difference("state", self.source, index, self.equal_index, parts=parts))
            self.report.note(f"Error: {REWRITES.format(places)}")


@frozen
class StoredState:
    """The digest and state hash of one of the node's snapshots, restored by the installed code."""

    digest: Digest
    state: StateHash | None
    columns: Columns | None


@define(eq=False)
class SnapshotComparison:
    """Compares a replay with the node's later snapshots, which hold what the node computed."""

    report: Report
    stored: dict[int, StoredState]
    _equal_index: int
    _states: StateComparison = field(init=False)

    def __attrs_post_init__(self) -> None:
        """Begin at the state from which the replay starts."""
        self._states = StateComparison(self.report, "snapshot", self._equal_index)

    def compare(self, digest: Digest, state: StateHash | None, read: ReadColumns) -> None:
        """Compare the replay's digest and state with the node's snapshot at the digest's index.

        Differences are added to the report. If the two digests have different origins, `digest`
        adopts the snapshot's value instead.
        """
        index = digest.index
        theirs = self.stored[index].digest
        stored_state = self.stored[index].state
        is_comparable = theirs.origin == digest.origin
        if not is_comparable:
            # The origins differ, as when a snapshot has no digest. Continue with the snapshot's, as
            # a node that starts from it would.
            digest.resume(index, theirs.records_crc, theirs.value, theirs.origin)
        elif theirs.value != digest.value:
            self.report.add(Difference("digest", "snapshot", index, self._equal_index))
        else:
            self._equal_index = index
        if state is not None and stored_state is not None:
            self._states.compare(index, stored_state, state)
            if self._states.equal_index != index:
                self._states.compare_columns(index, self.stored[index].columns, read)
        elif not is_comparable:
            return
        self.report.compared_snapshots.append(index)

    def compare_saved_digest(self, own: SavedDigest | None, stored: SavedDigest) -> None:
        """Report a difference if the replay's saved digest `own` contradicts the node's, `stored`.

        A node makes the same check when it starts.
        """
        if own is None or own.term != stored.term:
            return
        if own.skipped_count == stored.skipped_count and own.contradicts(stored):
            self.report.add(Difference("digest", "checkpoint", own.last_index, self._equal_index))


class RecordingComparison:
    """Compares a replay with a recording, where both have the same entries.

    Attributes:
        state_indexes: the entries after which the recording has a state that can be compared.
    """

    def __init__(self, recording: Recording, source: Source, report: Report) -> None:
        """Raise `BadConfiguration` if the recording is of another cluster or of other entries."""
        self._recording, self._source, self._report = recording, source, report
        theirs, ours = recording.header.cluster_id, source.log.summary.identity.cluster_id
        if first_id(theirs) != first_id(ours):
            raise self._foreign(f"it is from cluster {theirs}, but this node belongs to {ours}")
        self._first = max(recording.first_index, source.first_index)
        self._last = min(recording.last_index, source.last_index)
        self.state_indexes = {
            index for index in recording.state_indexes if self._first - 1 <= index <= self._last
        }
        if self._first > self._last and not self.state_indexes:
            raise BadConfiguration(
                f"{recording.path} covers entries {recording.first_index} to "
                f"{recording.last_index}, and this replay covers {source.first_index} to "
                f"{source.last_index}: they have none in common; record on this node, or from a "
                "copy of its data directory"
            )
        self._last_state_index = max(self.state_indexes, default=0)
        self._compares_bytes = True
        self._items: Iterator[Entry | State] = recording.items()
        self._next = next(self._items, None)
        self._states = StateComparison(report, "recording")

    def _foreign(self, reason: str) -> BadConfiguration:
        return BadConfiguration(
            f"{self._recording.path} is a recording of another log: {reason}; name one that was "
            "made on a node of this cluster"
        )

    def _take(self, kind: type, index: int) -> Entry | State | None:
        while (item := self._next) is not None and item.index <= index:
            self._next = next(self._items, None)
            if item.index == index and type(item) is kind:
                return item
        return None

    def compare_entry(
        self,
        head: tuple[int, int, int],
        outcome: Result | None,
        raised: BaseException | None,
    ) -> None:
        """Compare an entry's replayed outcome with the recorded one, and report a difference.

        `head` is the entry's index, term and checksum, and `raised` is the state machine's
        exception, if any. Entries outside the common range are ignored.

        Raises:
            BadConfiguration: the recording is of another log.
        """
        index, term, checksum = head
        if not self._first <= index <= self._last:
            return
        recorded, report = self._take(Entry, index), self._report
        if not isinstance(recorded, Entry):
            raise BadConfiguration(f"{self._recording.path} was replaced while it was read")
        if (recorded.term, recorded.checksum) != (term, checksum):
            self._end_at_other_entry(index, recorded.term != term)
            return
        report.compared = self._first, index
        if outcome is not None and not recorded.repeated and recorded.outcome != outcome:
            report.differing_results += 1
            if report.differing_results == 1:
                found = Difference(
                    "result", "recording", index, index - 1, recorded.outcome, outcome, raised
                )
                report.add(found)

    def _end_at_other_entry(self, index: int, has_other_term: bool) -> None:
        """Stop comparing where the logs differ, or raise if they cannot be from one cluster.

        Logs of one cluster differ only after a recovery, or in uncommitted entries of different
        terms.
        """
        header, identity = self._recording.header, self._source.log.summary.identity
        is_committed = index <= min(header.committed_index, self._source.committed_index)
        was_recovered = header.cluster_id != identity.cluster_id
        if index == self._first or not (was_recovered or (has_other_term and not is_committed)):
            raise self._foreign(f"its entry {index} differs from this node's")
        self._last = index - 1
        self.state_indexes = {each for each in self.state_indexes if each < index}
        self._report.note(
            f"From entry {index} on, the recording has other entries than this log, because a "
            "new leader or a recovery replaced them. They are not compared."
        )

    def compare_state(self, index: int, state: StateHash, read: ReadColumns) -> None:
        """Compare the state after entry `index`, which is one of `state_indexes`."""
        recorded = self._take(State, index)
        if not isinstance(recorded, State):
            return
        if self._has_other_form(recorded, state):
            self._compares_bytes = False
            self.state_indexes &= {self._last_state_index}
            self._report.note(
                "The bytes of snapshots are not compared: snapshot() gives other bytes than in the "
                "recording before any entry is replayed."
            )
        if self._compares_bytes:
            self._states.compare(index, recorded.state, state)
            self._report.equal_state_index = self._states.equal_index
        # With equal snapshots, a column that differs is an index or a cache.
        if recorded.state != state:
            self._states.compare_columns(index, recorded.columns, read)
        if recorded.state != state and recorded.earlier_columns:
            self._report.note(
                "The fields of the state are not compared, because txraft 0.12 has made the "
                "recording. Record the previous release of your code again with this txraft."
            )

    def _has_other_form(self, recorded: State, state: StateHash) -> bool:
        """Return whether the starting state's snapshot has other bytes than in the recording.

        The installed code then has another snapshot format, so later states cannot be compared.
        """
        source, server_id = self._source, self._recording.header.server_id
        return (
            recorded.index == source.snapshot_index
            and (not recorded.index or server_id == source.log.summary.identity.server_id)
            and state.method == recorded.state.method == BYTES
            and CONTENT in state.differing(recorded.state)
        )
