"""Applying: the loop from the records of committed entries to the machine and to results.

This is one of the two loops that run for every single write on every server, so it is
written for speed: bookkeeping once for each run of commands (`raft.replica.runs`), one context that
is used again for each command, and no result encoded that no caller waits for.
Checksums were verified when the bytes came in.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Collection, Iterable
from typing import Any, Final

from twisted.logger import Logger

from raft.codec import DECODE_ERRORS, WIDE_BYTES, collector_paused, is_wide
from raft.core.values import value
from raft.errors import BadCommand, InvariantViolated, NodeFailed, SessionExpired
from raft.formats.records import (
    HEADER_BYTES,
    SESSION_HEADER_BYTES,
    VIEWED_BYTES,
    BadRecord,
    Kind,
    Record,
    decode_configuration,
    decode_quota,
    decode_recovery,
    decode_version,
)
from raft.interfaces import HIGHEST_INDEX
from raft.internal_interfaces import ITimerMachine, MigrationFailed
from raft.replica import schemas
from raft.replica.backups import RestorableReplica
from raft.replica.checksums import MARKER
from raft.replica.digest import BLOCK_ENTRIES
from raft.replica.durable import NeedsNewBatch
from raft.replica.outcomes import NOTHING, Result, repeated
from raft.replica.runs import SESSION_COMMAND_AT, Records, run_at, session_run_at
from raft.replica.sessions import Session
from raft.replica.skips import SKIPPABLE, SWITCH, verb_of

_log = Logger()

_CHECK_EVERY: Final = 64
_KIND_AT: Final = HEADER_BYTES - 1
# A record's header after its checksum, which was verified long before.
_unpack_header = struct.Struct("<4xIQQQB").unpack_from
# A record's header and a session command's in one; the first two fields of that are a session's id.
_unpack_session_record = struct.Struct("<4xIQQQB16sQQ").unpack_from
_NOBODY: Final = (b"", 0, 0)
_COMMAND_KINDS: Final = frozenset({Kind.COMMAND, Kind.SESSION_COMMAND})
_FACT_KINDS: Final = frozenset(
    {Kind.CONFIGURATION, Kind.VERSION, Kind.SCHEMA, Kind.QUOTA, Kind.RECOVERY}
)
_SESSION_KINDS: Final = frozenset({Kind.REGISTER, Kind.KEEP_ALIVE, Kind.CLOSE_SESSION})


def _unpack_last(records: Records, offset: int) -> tuple[Any, ...]:
    """Unpack as `_unpack_session_record` does, if the rest is too short for a session's head."""
    return *_unpack_header(records, offset), *_NOBODY


@value
class Applied:
    """The progress of a call of `Replica.apply`.

    Attributes:
        last_applied: the index of the last entry that is applied.
        offset: the end of the applied records in the bytes given; hand over the rest again.
        first_result: the index to which `results[0]` belongs.
        results: one outcome for each applied entry that was wanted, by index, without gaps.
    """

    last_applied: int
    offset: int
    first_result: int
    results: list[Result]


class ApplyingReplica(RestorableReplica):
    """A replica that goes on from entry to entry."""

    _slice_first = 0
    """The first entry of the call of `apply` that is under way."""
    _slice_ends = False
    """Whether that call ends after the entry just applied."""

    @property
    def applying_index(self) -> int:
        """The entry that `apply` is at. Another thread may ask while it runs."""
        # The hot paths advance `last_applied` only at the end of a run of commands.
        return max(self._context.index, self.last_applied, self._slice_first)

    def check_log(self, records: Iterable[Record], skipped: Collection[int]) -> None:
        """Raise `BadConfiguration` if the schemas show that the machine cannot go on from here.

        `records` are the stored entries that follow, and `skipped` those that the log skips.
        """
        if self.schemas is not None:
            last = schemas.check_log(self.schemas, records, skipped)
            if self.class_machine is not None:
                self.class_machine.check_start(last)

    def end_slice(self) -> None:
        """Let `apply` return after the entry that it is at. Another thread may call this."""
        self._slice_ends = True

    def apply(
        self,
        records: bytes,
        offset: int = 0,
        want_from: int = 0,
        want_end: int = 0,
        deadline: float | None = None,
        may_pause: bool = False,
    ) -> Applied:
        """Apply the entries in `records` from byte `offset` on, all that fit in a slice.

        The first one must be entry `last_applied + 1`. Results are encoded for indexes in
        [want_from, want_end) only; entries that are no commands have the result None.
        Stops at `deadline` (by the clock given at construction; a slice from the call on
        by default), but never before the first entry. The clock is read after 1, 2, 4, ... and
        then every 64 entries; a node's watchdog calls `end_slice` if those take long. With
        `may_pause` it can also stop within a wide command or a backup: call it again with the same
        entry then.

        Raises:
            InvariantViolated: the records are not the next ones, or of an unknown
                kind, which is never skipped: this node stops.
            StateMachineFailed: the machine failed on this node. The entry did not count,
                yet the machine may have changed: this node stops.
        """
        if self._failure is not None:
            raise self._failure
        if deadline is None:
            deadline = self._clock() + self._slice_seconds
        self._work.deadline = deadline if may_pause else math.inf
        begun, end, step = offset, len(records), 1
        results: list[Result] = []
        self._slice_first, self._slice_ends = self.last_applied + 1, False
        first_result = max(self.last_applied + 1, want_from)
        notes, digest = self._notes if offset < end else None, self._outcomes.digest
        try:
            if notes is not None:
                notes.begin()
            while offset < end:
                following = self.last_applied + 1
                # No run goes past the end of a block of the digest.
                stop = following + min(step, -following % BLOCK_ENTRIES + 1)
                if following < self.skips.next < stop:
                    stop = self.skips.next
                wanted = want_from <= following < want_end
                border = want_end if wanted else want_from
                if following < border < stop:
                    stop = border
                run = self._pass_by if following == self.skips.next else self._apply_run
                offset = run(records, offset, stop, results if wanted else None)
                step = min(step * 2, _CHECK_EVERY)
                if self.last_applied % BLOCK_ENTRIES == 0:
                    digest.reach(self.last_applied, records, begun, offset)
                    begun = offset
                if self._slice_ends or (offset < end and self._clock() >= deadline):
                    break
            digest.reach(self.last_applied, records, begun, offset)
            # Within a backup the batch stays open, so that the earlier state stays durable.
            if notes is not None and not self.is_restoring:
                self._commit(notes)
        except NodeFailed as failure:
            self._failure = failure
            raise
        if self.sessions.evicted_count > self.sessions.warned_count:
            self.sessions.warn(self._clock())
        return Applied(self.last_applied, offset, first_result, results)

    def _apply_run(
        self, records: bytes, offset: int, stop: int, results: list[Result] | None
    ) -> int:
        """Apply entries below index `stop`; return the offset after the last one."""
        end = len(records)
        try:
            while offset < end and self.last_applied + 1 < stop:
                length, _, _, _, kind = _unpack_header(records, offset)
                if kind in _COMMAND_KINDS:
                    if self.versions.is_behind:
                        self.versions.refuse_command(self.last_applied + 1)
                    # Small commands are copied, long ones read in place. If a command may refer to
                    # its bytes it gets a copy: it would keep all other commands too.
                    is_viewed = length >= VIEWED_BYTES and self.codec.keeps_nothing
                    source = memoryview(records) if is_viewed else records
                    if length > WIDE_BYTES:
                        offset = self._apply_long(source, offset, results)
                    elif kind == 1:
                        offset = self._apply_commands(source, offset, stop, results)
                    else:
                        offset = self._apply_session_commands(source, offset, stop, results)
                elif kind == Kind.RESTORE:
                    return self._apply_restore(records, offset, results)
                else:
                    offset = self._apply_other(records, offset, results)
                if self._slice_ends:
                    break
        except (struct.error, IndexError) as error:
            following = self.last_applied + 1
            raise InvariantViolated(f"truncated record where {following} must follow") from error
        return offset

    def _payload(self, records: Records, offset: int) -> memoryview:
        """Return the payload of the record at `offset`, which must be the next one, and whole."""
        length, index, _, _, _ = _unpack_header(records, offset)
        start, following = offset + HEADER_BYTES, self.last_applied + 1
        if index != following or start + length > len(records):
            raise InvariantViolated(f"entry {index} to be applied, not {following}, or cut")
        return memoryview(records)[start : start + length]

    def _apply_long(self, records: Records, offset: int, results: list[Result] | None) -> int:
        """Apply one long command. If it is wide, this may pause before the command is applied."""
        payload, apply = self._payload(records, offset), self._apply_commands
        if records[offset + _KIND_AT] == Kind.SESSION_COMMAND:
            payload, apply = payload[SESSION_HEADER_BYTES:], self._apply_session_commands
        stop, machine, work = self.last_applied + 2, self.encoded, self._work
        if not is_wide(payload):
            return apply(records, offset, stop, results)
        # The clock is not read after every command, and this one takes long enough.
        self._slice_ends = True
        with collector_paused():
            if machine is None or not self.codec.keeps_nothing:
                self._decode = self.codec.decode_long
            elif work.advance(stop - 1, lambda: machine.decoding(payload)):
                self._decode = lambda _: work.result()
            else:
                return offset
            try:
                return apply(records, offset, stop, results)
            finally:
                self._decode = self.codec.decode_trusted
                work.drop()

    def _apply_restore(self, records: bytes, offset: int, results: list[Result] | None) -> int:
        """Apply an entry of a restoration. This may pause before or within the entry."""
        # It may replace the whole state: it shares a batch with nothing else.
        self._slice_ends, index = True, self.last_applied + 1
        if index > self._slice_first:
            return offset
        payload = bytes(self._payload(records, offset))
        if not self._work.advance(
            index, lambda: self.restorations.applying(index, payload, self._taking_backup)
        ):
            return offset
        try:
            return self._apply_other(records, offset, results)
        finally:
            self._work.drop()

    def _apply_commands(
        self, records: Records, offset: int, stop: int, results: list[Result] | None
    ) -> int:
        """Apply the run of commands at `offset`, below index `stop`."""
        length, index, term, time_us, _ = _unpack_header(records, offset)
        start = offset + HEADER_BYTES
        after: int = start + length
        if index != (following := self.last_applied + 1) or after > len(records):
            raise InvariantViolated(f"entry {index} to be applied, not {following}, or cut")
        now_us = time_us if time_us > self.last_time_us else self.last_time_us
        context = self._context
        context.term, context.time_us, context.appended_us = term, now_us, time_us
        commands = run_at(records, offset, stop) if after < len(records) else [records[start:]]
        found: list[Result] = []
        try:
            self._execute(index, commands, found, results is not None)
        finally:
            if results is not None:
                results += found
            self._advance(index + len(found), term, now_us)
        if (count := len(found)) != 1:
            after = offset + count * HEADER_BYTES + sum(map(len, commands[:count]))
        return after

    def _apply_session_commands(
        self, records: Records, offset: int, stop: int, results: list[Result] | None
    ) -> int:
        """Apply the command of a session at `offset`, and if it is new the rest of its run."""
        start = offset + SESSION_COMMAND_AT
        unpack = _unpack_session_record if start <= len(records) else _unpack_last
        length, index, term, time_us, _, named, sequence, low_mark = unpack(records, offset)
        after: int = offset + HEADER_BYTES + length
        if index != (following := self.last_applied + 1) or after > len(records):
            raise InvariantViolated(f"entry {index} to be applied, not {following}, or cut")
        now_us = time_us if time_us > self.last_time_us else self.last_time_us
        if self._notes and index > self._slice_first and self.sessions.would_expire(now_us):
            # After `NeedsNewBatch`, expiries of this entry would be in the previous one's digest.
            self._slice_ends = True
            return offset
        session = self._touch(named if start <= after else b"", now_us, index)
        if session is not None and low_mark > session.low_mark:
            session.raise_low_mark(low_mark)
        found: list[Result] = []
        try:
            if session is None:
                found.append(self._outcomes.refused(SessionExpired(), index))
            elif sequence in session.results:
                found.append(repeated(session.results[sequence]))
            elif sequence < session.kept_from:
                found.append(self._outcomes.refused(session.refusal(sequence), index))
            else:
                if index == self.skips.next:
                    found.append(self.skips.refused(self._outcomes, index))
                else:
                    commands = [records[start:after]]
                    if after < len(records) and session.is_above_all(sequence):
                        commands = session_run_at(records, offset, stop)
                    context = self._context
                    context.term, context.time_us, context.appended_us = term, now_us, time_us
                    self._execute(index, commands, found)
                    if (count := len(found)) != 1:
                        after = (
                            offset + count * SESSION_COMMAND_AT + sum(map(len, commands[:count]))
                        )
                session.keep(sequence, found, self.sessions.limits)
        finally:
            if results is not None:
                results += found
            self._advance(index + len(found), term, now_us)
        return after

    def _execute(
        self, index: int, commands: list[Records], found: list[Result], is_wanted: bool = True
    ) -> None:
        """Let the machine apply commands from entry `index` on, until the slice ends.

        It adds an outcome to `found` for each; only if it `is_wanted` is it the true one. The hot
        path: a cost that can be paid once for a run is not paid here.
        """
        context, outcomes, add = self._context, self._outcomes, found.append
        decode, apply = self._decode, self.machine.apply
        if len(commands) > 1 and (count := self._execute_leading(index, commands)):
            found += [NOTHING] * count
            index, commands = index + count, commands[count:]
        for payload in commands:
            context.index = index
            try:
                result = apply(decode(payload), context)
            except NeedsNewBatch:
                self._slice_ends = True
            except BaseException as error:
                add(outcomes.failed(error, index, bytes(payload)))
            else:
                if result is None:
                    add(NOTHING)
                elif type(result) is not int and type(result) is not bool:
                    add(outcomes.answered(result, index, is_wanted))
                else:
                    outcomes.digest.told += (index, result)
                    if not is_wanted:
                        add(NOTHING)
                    elif 0 <= result <= HIGHEST_INDEX:
                        # Revisions and counts can always be encoded, and need none of the checks.
                        add(("", self.codec.encode_result(result)))
                    else:
                        add(outcomes.encoded(result))
            if self._slice_ends:
                break
            index += 1

    def _execute_leading(self, index: int, commands: list[Records]) -> int:
        """Return how many of `commands` an `IBatchStateMachine` has applied in one call."""
        if self.batching is None:
            return 0
        self._context.index = index
        try:
            return self.batching.apply_leading(commands)
        except BaseException as error:
            self._outcomes.failed(error, index, bytes(commands[0]))
            raise InvariantViolated(f"an unknown part of the run at {index} is applied") from error

    def _touch(self, session: bytes, now_us: int, index: int) -> Session | None:
        """Use a session at an entry; return it, or None if it has ended."""
        found = self.sessions.touch(session, now_us)
        if self._ended:
            self._tell_ended(index)
        return found

    def _tell_ended(self, index: int) -> None:
        for ended in self._ended:
            self._outcomes.digest.answered(index, ended)
        self._ended.clear()

    def _pass_by(self, records: bytes, offset: int, _: int, results: list[Result] | None) -> int:
        """Go past an entry that the log skips; return the offset after it.

        In a session its number is used up, and every copy of it is answered like that.
        """
        index, kind = self.last_applied + 1, records[offset + _KIND_AT]
        if kind == Kind.SESSION_COMMAND:
            offset = self._apply_session_commands(records, offset, index + 1, results)
        elif kind in SKIPPABLE:
            offset = self._apply_skipped(records, offset, results)
        else:
            # An entry of another kind is applied on every server, even if the log names it.
            offset = self._apply_run(records, offset, index + 1, results)
        if self.last_applied == index:
            self.skips.pass_by(index)
        return offset

    def _apply_skipped(self, records: bytes, offset: int, results: list[Result] | None) -> int:
        """Apply an entry outside a session without calling the machine."""
        length, index, term, time_us, kind = _unpack_header(records, offset)
        payload = bytes(self._payload(records, offset))
        if kind == Kind.COMMAND:
            self._enter(index, term, max(time_us, self.last_time_us), time_us)
            if not self._pauses_timer(payload):
                self.skips.withheld.add(verb_of(payload))
        elif kind == Kind.RESTORE:
            self._work.drop()
            self.restorations.current = None
        elif kind == Kind.RECOVERY:
            self.recovery = decode_recovery(payload)
        else:
            self.skips.withheld.add(SWITCH)
        outcome = self.skips.refused(self._outcomes, index)
        if results is not None:
            results.append(outcome)
        self._advance(index + 1, term, max(time_us, self.last_time_us))
        return offset + HEADER_BYTES + int(length)

    def _pauses_timer(self, payload: bytes) -> bool:
        """Tell a machine with timers of a skipped command; return whether it was a timer's."""
        machine = ITimerMachine(self.machine, None)
        try:
            return machine is not None and machine.skipped(self._decode(payload), self._context)
        except DECODE_ERRORS:
            return False

    def _advance(self, following: int, term: int, time_us: int) -> None:
        """Note that entries below `following` are applied, the last one of `term` at `time_us`."""
        if following > self.last_applied + 1:
            self.last_applied = following - 1
            self.last_applied_term = term
            self.last_time_us = time_us

    def _apply_other(self, records: bytes, offset: int, results: list[Result] | None) -> int:
        """Apply an entry that is no command; stop if this release cannot read it."""
        length, index, term, time_us, kind = _unpack_header(records, offset)
        payload, now_us = bytes(self._payload(records, offset)), max(time_us, self.last_time_us)
        offset += HEADER_BYTES + length
        outcome = NOTHING
        if kind == Kind.NO_OP:
            # A leader begins its term with a number that nobody could guess: the source of random
            # values, the same on every server. The date comes with it.
            self._context.seed = payload or self._context.seed
            self.restorations.current = None
            self._outcomes.digest.begin_term(index)
        elif kind in _FACT_KINDS:
            self._enter(index, term, now_us, time_us)
            outcome = self._learn(kind, index, payload)
        elif kind == Kind.SKIP:
            outcome = self.skips.apply(self._outcomes, index, payload)
        elif kind == Kind.RESTORE:
            outcome = self._work.result()
        elif kind in _SESSION_KINDS:
            outcome = self._apply_to_sessions(kind, index, now_us, payload)
        else:
            raise InvariantViolated(
                f"entry {index} is of kind {kind}, which this release does not know; it is never"
                " skipped: run the release that the rest of the cluster runs"
            )
        if index == self.revived_index:
            self._context.appended_us = time_us
            self._revive(index, term, now_us)
        if results is not None:
            results.append(outcome)
        self._advance(index + 1, term, now_us)
        return offset

    def _apply_to_sessions(self, kind: int, index: int, now_us: int, payload: bytes) -> Result:
        if kind == Kind.KEEP_ALIVE and payload == MARKER:
            # The node takes a view of the state as of this very entry.
            self.marked_index, self._slice_ends = index, True
        try:
            answer = self.sessions.apply(kind, index, now_us, payload)
        except BadRecord:
            # The entry is the same on every server, and so is this outcome.
            return self._outcomes.refused(BadCommand("the entry names no sessions"), index)
        self._outcomes.digest.answered(index, answer)
        self._tell_ended(index)
        return "", answer

    def _enter(self, index: int, term: int, now_us: int, appended_us: int) -> None:
        """Let the context be that of an entry which is no ordinary command."""
        context = self._context
        context.index, context.term = index, term
        context.time_us, context.appended_us = now_us, appended_us

    def _learn(self, kind: int, index: int, payload: bytes) -> Result:
        """Take in a fact of the cluster: it was checked before it was appended."""
        try:
            if kind == Kind.CONFIGURATION:
                self.configuration = decode_configuration(payload)
                self.configuration_index = index
            elif kind == Kind.VERSION:
                self.versions.switch(decode_version(payload), index)
            elif kind == Kind.SCHEMA:
                schemas.switch(self.schemas, payload, self._context)
            elif kind == Kind.QUOTA:
                # A backup may have brought back a version without quotas.
                if self.quota is not None and self.quota.inherited_bytes is not None:
                    self.quota.quota_bytes = decode_quota(payload)
            else:
                self.recovery = decode_recovery(payload)
                self.revived_index = index
        except BadRecord as error:
            raise InvariantViolated(f"entry {index}: {error}") from error
        except MigrationFailed as error:
            _log.error(
                "The switch at entry {index} did not happen: {error}", index=index, error=error
            )
            self.skips.migration_failed(index, str(error))
            return self.skips.refused(self._outcomes, index)
        return NOTHING
