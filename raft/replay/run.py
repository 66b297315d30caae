"""One replay: restores a snapshot, applies the entries, and records and compares on the way."""

from __future__ import annotations

import os
import shutil
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Final

from attrs import frozen

from raft import add_ons
from raft.codec import Codec
from raft.errors import BadConfiguration, StorageFailed
from raft.formats.records import HEADER, HEADER_BYTES, SESSION_HEADER, Kind, session_id
from raft.interfaces import SnapshotMeta
from raft.replay.comparison import RecordingComparison, SnapshotComparison, StoredState
from raft.replay.recording import Entry, Recording, RecordingWriter, State
from raft.replay.replica import ReplayingReplica
from raft.replay.report import Difference, Report
from raft.replay.source import Source
from raft.replay.states import NoHash, StateHash, hash_state
from raft.replica import Result
from raft.replica.check.columns import Columns, columns_of, words_of
from raft.replica.machine import is_built_in
from raft.runtime.scratch import make_scratch, remove_scratch
from raft.testing.restore_check import RestoreCheck, is_hand_written

READ_BYTES: Final = 256 << 10
LEAST_FREE_BYTES: Final = 1 << 20
SMALL_STATE_BYTES: Final = 16 << 10
"""A state up to this size is hashed as often as `STATES_IN_RANGE` allows."""
STATE_BYTES_PER_ENTRY: Final = 32
"""Hashing this many bytes of a larger state takes about as long as replaying a small command."""
STATES_IN_RANGE: Final = 100
"""The gap between two state hashes is at least the entries so far divided by this number."""

MachineFactory = Callable[[str], tuple[object, Codec]]
"""Returns a new state machine and its codec. An on-disk one must use the given directory."""


@frozen
class ReplayOptions:
    """What a replay does besides applying entries.

    Attributes:
        writer: records the results.
        recording: the recording to compare the results with.
        query: an encoded query to run after the last entry.
        state_every: the entries between two recorded states; None lets their size decide, and 0
            turns off all hashing of states.
        tries_switch: whether to switch to the code's own schema after the last entry.
        save: stores a snapshot of the state after the last entry, and returns a note.
    """

    writer: RecordingWriter | None = None
    recording: Recording | None = None
    query: bytes | None = None
    state_every: int | None = None
    tries_switch: bool = False
    save: Callable[[SnapshotMeta, Iterator[bytes]], str] | None = None


class _NodeWouldStop(Exception):
    """The code cannot replay the data; the cause is the error with which a node would stop."""


def replay(
    source: Source,
    factory: MachineFactory,
    options: ReplayOptions,
    progress: Callable[[int], object],
) -> Report:
    """Replay the entries of `source` on a new state machine, and return a `Report`.

    If a node would stop at them, the error is in `Report.failure`. `progress` is called with the
    number of entries applied so far, and may raise to stop the replay.

    Raises:
        BadConfiguration: the machine cannot be made, the recording is of another log, or a file
            cannot be written.
        StorageFailed: the data cannot be read.
    """
    run = _Run(source, factory, options, progress)
    try:
        run.run()
    except _NodeWouldStop as stop:
        run.report.failure = stop.args[0]
    return run.report


@contextmanager
def _as_a_node() -> Iterator[None]:
    """Turn an error of the state machine into `_NodeWouldStop`, but let storage errors pass."""
    try:
        yield
    except StorageFailed:
        raise
    except Exception as error:
        raise _NodeWouldStop(error) from error


@contextmanager
def _machine_directory() -> Iterator[str]:
    """Yield a temporary path for an on-disk state machine, and remove it afterwards.

    A failure while that disk is full is reported as a configuration error, since it says nothing
    about the code.
    """
    try:
        scratch = make_scratch("raft-replay-")
    except OSError as error:
        raise BadConfiguration(
            f"no temporary directory can be made ({error}); set TMPDIR"
        ) from error
    directory = os.path.join(scratch, "machine")
    try:
        yield directory
    except _NodeWouldStop as stop:
        if os.path.exists(directory) and shutil.disk_usage(scratch).free < LEAST_FREE_BYTES:
            raise BadConfiguration(
                f"{os.path.dirname(scratch)} has no space for the state machine's files; set "
                "TMPDIR to a directory with more free space"
            ) from stop
        raise
    finally:
        remove_scratch(scratch)


class _Run:
    """The state of one call of `replay`."""

    def __init__(
        self,
        source: Source,
        factory: MachineFactory,
        options: ReplayOptions,
        progress: Callable[[int], object],
    ) -> None:
        self.report = Report(last_index=source.snapshot_index, notes=list(source.notes))
        self._source, self._factory, self._progress = source, factory, progress
        self._options, self._log = options, source.log
        self._comparison = options.recording and RecordingComparison(
            options.recording, source, self.report
        )
        self._snapshots = SnapshotComparison(self.report, {}, source.snapshot_index)
        self._hashes_states = options.state_every != 0
        self._record_state_at = source.first_index - 1
        self._kept: dict[bytes, frozenset[int]] = {}
        """The sequence numbers, by session, whose results are in the snapshot's own encoding."""
        self._words: Collection[str] = ()
        self._first_columns: Columns | None = None
        """The columns of a hand-written state machine before any command."""

    def run(self) -> None:
        source = self._source
        # One machine at a time: a state may take most of the memory.
        for index in source.later_snapshots:
            self._snapshots.stored[index] = self._stored_state(index)
            self._progress(0)
        with self._replica(source.snapshot_index) as replica:
            restores = self._restore_check(replica)
            self._prepare(replica)
            stops = self._stops()
            self._check(replica)
            while replica.last_applied < source.last_index:
                stop = stops[bisect_right(stops, replica.last_applied)]
                if self._options.writer and self._hashes_states:
                    stop = min(stop, self._record_state_at)
                self._apply(replica, stop)
                self._check(replica)
            if self._options.save is not None:
                # A restore whose last entry is not replayed has not changed the state.
                replica.restorations.current = None
                self.report.note(self._options.save(*replica.snapshot()))
            self._try_switch(replica)
            if restores and self._hashes_states and replica.restorations.current is None:
                self._check_restore(replica, restores)
            if self._options.query is not None:
                self.report.answer = replica.ask(self._options.query)
                self.report.query_exception = replica.raised.get(replica.last_applied)

    def _restore_check(self, replica: ReplayingReplica) -> RestoreCheck | None:
        if not is_hand_written(replica):
            return None
        queries = list(filter(None, [self._options.query]))
        check = RestoreCheck(lambda: self._factory("")[0], replica.codec, queries)
        check.watch(replica, replica.application)
        return check

    def _check_restore(self, replica: ReplayingReplica, check: RestoreCheck) -> None:
        """Report what a hand-written machine would lose in a snapshot of the last state."""
        index = replica.last_applied
        try:
            findings = check.findings(replica, replica.application)
        except (BadConfiguration, SystemExit) as error:
            # A class that takes a lock, or registers a metric, can have only one instance.
            self.report.note(f"No snapshot was checked, which needs a second instance: {error}.")
            return
        except Exception as error:
            raise _NodeWouldStop(error) from error
        for each in findings:
            self.report.add(Difference("state", "restore", index, None, parts=(each.attribute,)))
            self.report.note(f"Error: {each.text}")
        if check.warning:
            self.report.note(f"Warning: {check.warning}")
        self.report.is_restored_whole = not findings and index > self._source.snapshot_index

    def _try_switch(self, replica: ReplayingReplica) -> None:
        """Try the pending switch if the options ask for that, or else note that it is pending."""
        machine, report = replica.class_machine, self.report
        if replica.class_machine is not None and replica.class_machine.active_schema:
            report.note("The log of a Durable class holds rows, so no command was run again.")
        versions = replica.versions
        has_own_switch = machine is None and not is_built_in(type(replica.machine))
        if self._options.tries_switch and has_own_switch and versions.active < versions.newest:
            with _as_a_node():
                replica.switch_to_newest_version()
            report.note(f"The switch to version {versions.newest} succeeds.")
        elif machine is None or machine.active_schema in (b"", machine.schema):
            if self._options.tries_switch:
                report.note("No switch is waiting after the replayed entries, so none was tried.")
        elif self._options.tries_switch:
            with _as_a_node():
                notes = add_ons.load(add_ons.TRY_SCHEMA_SWITCH)(replica)
            for each in notes:
                report.note(each)
        else:
            report.note("This code has a new schema. Use --migrate to try the switch to it.")

    @contextmanager
    def _replica(self, snapshot_index: int) -> Iterator[ReplayingReplica]:
        """Yield a new replica with the state of a snapshot, or the initial state for index 0."""
        with ExitStack() as stack:
            directory = stack.enter_context(_machine_directory())
            replica = ReplayingReplica(*self._factory(directory))
            stack.callback(_close, replica)
            with _as_a_node():
                replica.open()
            if replica.last_applied:
                raise BadConfiguration(
                    "the state machine opened existing data, but a replay must start with an "
                    "empty state; it must keep its files in the directory that its constructor "
                    "is given"
                )
            self._words = words_of(replica.machine) if is_hand_written(replica) else ()
            self._first_columns = self._columns(replica, self._words)
            if snapshot_index:
                meta, chunks = self._log.snapshots.open(snapshot_index)
                with self._suggesting_a_later_start(snapshot_index), _as_a_node():
                    replica.restore(meta, chunks)
            yield replica

    def _stored_state(self, index: int) -> StoredState:
        with self._replica(index) as replica:
            return StoredState(replica.rolling, self._hash(replica)[0], self._own_columns(replica))

    def _prepare(self, replica: ReplayingReplica) -> None:
        """Prepare the replica as a node does between restoring a snapshot and applying entries."""
        log = self._log
        self.report.digest = replica.digest
        replica.restorations.read = log.read
        for named in log.skips.values():
            if named > replica.last_applied:
                replica.skips.expect(named)
        self._kept = {each.id: frozenset(each.results) for each in replica.sessions}
        if replica.schemas is not None:
            records = log.records(replica.last_applied + 1, self._source.last_index + 1)
            with self._suggesting_a_later_start(), _as_a_node():
                replica.check_log(records, log.skips.values())

    @contextmanager
    def _suggesting_a_later_start(self, index: int = 0) -> Iterator[None]:
        """Note that a node need not read the old entries, or the snapshot of entry `index`."""
        try:
            yield
        except _NodeWouldStop:
            if later := [each for each in self._source.later_snapshots if each > index]:
                self.report.note(
                    f"The node itself starts from its snapshot of entry {later[-1]}. If the code "
                    f"for earlier entries is deleted, give --from {later[-1] + 1}."
                )
            raise

    def _stops(self) -> list[int]:
        """Return the sorted log indexes at which the replay pauses to compare its state."""
        stops = {self._source.last_index, *self._source.later_snapshots}
        if self._comparison and self._hashes_states:
            stops |= self._comparison.state_indexes
        if (divergence := self._log.summary.divergence) is not None:
            stops.add(divergence.compared_index)
        if (saved_digest := self._log.saved_digest) is not None:
            stops.add(saved_digest.last_index)
        return sorted(stops)

    def _apply(self, replica: ReplayingReplica, last_index: int) -> None:
        while replica.last_applied < last_index:
            _, records = self._log.read(replica.last_applied + 1, last_index + 1, READ_BYTES)
            offset = 0
            while offset < len(records):
                begun = offset
                try:
                    with _as_a_node():
                        offset = replica.step(records, offset)
                except _NodeWouldStop:
                    self._take_results(replica, records, begun)
                    self.report.failed_index = min(self.report.last_index + 1, last_index)
                    raise
                self._progress(replica.last_applied - self._source.snapshot_index)
                self._take_results(replica, records, begun)

    def _take_results(self, replica: ReplayingReplica, records: bytes, offset: int) -> None:
        """Count, record and compare the results of the entries from `offset` on."""
        report, comparison, writer = self.report, self._comparison, self._options.writer
        entries: list[Entry] = []
        outcome: Result | None
        for outcome in replica.results:
            checksum, length, index, term, _, kind = HEADER.unpack_from(records, offset)
            if kind in (Kind.COMMAND, Kind.SESSION_COMMAND):
                report.commands += 1
                report.refused += bool(outcome[0]) or index in replica.raised
            report.has_rows |= kind == Kind.OUTCOME
            if kind == Kind.SESSION_COMMAND and self._is_repeated(records, offset, length):
                outcome = None
            offset += HEADER_BYTES + length
            if comparison:
                comparison.compare_entry(
                    (index, term, checksum), outcome, replica.raised.get(index)
                )
            if writer and index >= self._source.first_index:
                entries.append(Entry.of(index, term, checksum, outcome))
        if writer:
            writer.write(entries)
        report.last_index += len(replica.results)
        report.digest = replica.digest
        report.exceptions += len(replica.raised)
        report.first_exception = report.first_exception or next(iter(replica.raised.items()), None)

    def _is_repeated(self, records: bytes, offset: int, length: int) -> bool:
        if not self._kept or length < SESSION_HEADER.size:
            return False
        index, nonce, sequence, _ = SESSION_HEADER.unpack_from(records, offset + HEADER_BYTES)
        return sequence in self._kept.get(session_id(index, nonce), ())

    def _check(self, replica: ReplayingReplica) -> None:
        """Record and compare the replica's state, if that is due at the last applied entry."""
        index, writer, comparison = replica.last_applied, self._options.writer, self._comparison
        is_recorded = writer and index in (self._record_state_at, self._source.last_index)
        is_compared = comparison and index in comparison.state_indexes
        is_stored = index in self._snapshots.stored
        self._check_divergence(replica)
        if (stored := self._log.saved_digest) is not None and stored.last_index == index:
            self._snapshots.compare_saved_digest(replica.checkpoint(), stored)
        if not (is_recorded or is_compared or is_stored):
            return
        state, size_bytes = self._hash(replica)
        read = partial(self._columns, replica)
        if is_stored:
            self._snapshots.compare(replica.rolling, state, read)
            self.report.digest = replica.digest
        if comparison and is_compared and state is not None:
            comparison.compare_state(index, state, read)
        if writer and is_recorded:
            if state is not None:
                is_last = index == self._source.last_index
                writer.write([State(index, state, self._own_columns(replica) if is_last else None)])
            self._record_state_at = index + self._entries_between_states(index, size_bytes)

    def _entries_between_states(self, index: int, size_bytes: int) -> int:
        return self._options.state_every or max(
            1,
            (index - self._source.first_index) // STATES_IN_RANGE,
            (size_bytes - SMALL_STATE_BYTES) // STATE_BYTES_PER_ENTRY,
        )

    def _hash(self, replica: ReplayingReplica) -> tuple[StateHash | None, int]:
        if self._hashes_states:
            try:
                return hash_state(replica) or (None, 0)
            except NoHash as reason:
                self._hashes_states = False
                self.report.note(f"The state is not compared or recorded: {reason}.")
        return None, 0

    def _columns(self, replica: ReplayingReplica, keys: Collection[str]) -> Columns | None:
        if not (self._hashes_states and is_hand_written(replica)):
            return None
        return columns_of(replica.machine, keys)

    def _own_columns(self, replica: ReplayingReplica) -> Columns | None:
        """Return the columns that commands have changed, for another release to compare with."""
        found, first = self._columns(replica, self._words), self._first_columns
        return found and first and found.changed_from(first)

    def _check_divergence(self, replica: ReplayingReplica) -> None:
        """If the node diverged at this entry, note whose digest the replay has reproduced."""
        found = self._log.summary.divergence
        if found is None or found.compared_index != replica.last_applied:
            return
        sides = {
            found.majority_digest: "the majority's digest: the fault does not repeat here",
            found.digest: "the node's own digest: the cause is in this code, host or snapshot",
        }
        other = "a third digest: this code differs from the nodes', or is not deterministic"
        side = sides.get(f"{replica.rolling.value:016x}", other)
        self.report.note(f"At entry {found.compared_index} the replay has {side}.")


def _close(replica: ReplayingReplica) -> None:
    # The files are thrown away, and an error here would hide the one that ended the replay.
    with suppress(Exception):
        replica.close()
