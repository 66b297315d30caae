"""Orders and deduplicates the commands of client sessions before the leader appends them.

The replica ensures that a command is applied only once. The leader does two more things:

- *Ordering* [RULES S9]: a session's commands must enter the log in the order of their sequence
  numbers. So a command is appended only if each lower number is appended, applied, or below the
  *low mark*, the lowest number that the client still awaits. A batch that arrives early waits
  briefly. When a batch is refused, so are the batches of its session that are queued after it.
- *Joining* [S8]: a retry of commands that are still in flight shares their answer, and is not
  appended. This only saves work: any other retry is appended, and the replica answers it from the
  session's stored results.

No state is kept for a session without commands in flight. A leader that steps down forgets all
sessions here, because the entries that it has appended may be lost.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import Final

from attrs import Factory, define

from raft.errors import NotAppended, OutcomeUnknown, Overloaded, RaftError, Timeout
from raft.formats.records import SESSION_HEADER_BYTES
from raft.node.bounds import Bounds
from raft.node.requests.answers import Answered, Outcome
from raft.node.requests.batches import Batch, SequenceRange, SessionQueue, too_early
from raft.node.requests.outcome_collector import OutcomeCollector
from raft.node.requests.writes import Writes
from raft.transport.overload import is_too_much

EARLY_SECONDS: Final = 0.5
"""How long a batch waits for lower sequence numbers. It is short so that the client can resend."""
EARLY_COST_BYTES: Final = 4096
"""The overhead that is charged for each early batch, which bounds the number of small ones."""
COPIES: Final = 16
"""The maximum number of duplicates that may share the answer of one batch."""


@define(eq=False)
class PendingSession:
    """The in-flight batches of one client session, in the order of their sequence numbers.

    Attributes:
        end: the next sequence number that is expected. A batch that begins above it has arrived
            early, and must wait. A refusal lowers it.
        pending: the batches that are queued or appended, in order of arrival.
        early: the batches that are waiting for lower sequence numbers.
        has_gap: whether a refusal may have left queued batches without their predecessor.
    """

    session: bytes
    owner: SessionOrder
    end: int = 0
    pending: dict[SequenceRange, Batch] = Factory(dict)
    early: dict[SequenceRange, Batch] = Factory(dict)
    has_gap: bool = False

    def covering(
        self, sequence_range: SequenceRange
    ) -> list[tuple[SequenceRange, Batch, int, int]]:
        """Return the pending batches that together cover `sequence_range`, or [] if they do not.

        Each item is (range, batch, begin, end), where [begin, end) are the positions of the
        matching commands within that batch.
        """
        found: list[tuple[SequenceRange, Batch, int, int]] = []
        at = sequence_range.first
        for own, batch in self.pending.items():
            if own.whole and own.first <= at < own.end and own.copies < COPIES:
                upto = min(own.end, sequence_range.end)
                found.append((own, batch, at - own.first, upto - own.first))
                at = upto
                if at == sequence_range.end:
                    return found
        return []

    def closed(self, batch: Batch, sequence_range: SequenceRange) -> None:
        """Remove an answered batch. If it was refused, later batches are now out of order."""
        if sequence_range.is_early:
            self.leave_early(sequence_range)
        else:
            if batch.payloads:
                # The batch was never appended. Lowering `end` makes the batches queued after it
                # fail their order check. `end` must not rise here, because earlier batches may be
                # out of order themselves.
                before = takewhile(lambda own: own is not sequence_range, self.pending)
                self.end = min(self.end, max((own.end for own in before), default=0))
                self.has_gap = True
            del self.pending[sequence_range]
        self.owner.leave(self)

    def leave_early(self, sequence_range: SequenceRange) -> Batch:
        """Remove and return the batch with this range from those that wait for lower numbers."""
        batch = self.early.pop(sequence_range)
        self.owner.early_bytes -= _early_bytes(batch)
        sequence_range.pending_session = None
        sequence_range.is_early = False
        return batch


@define(eq=False)
class SessionOrder:
    """Keeps the batches of each session in order, for all sessions with commands in flight.

    Attributes:
        writes: receives the batches that are in order.
        applied_end: given a session id, returns one more than its highest applied sequence number.
            `PendingRequests` sets it.
        clock: monotonic seconds.
        bounds: limits the waiting batches, since handling one may scan the others of its session.
        pending_sessions: the sessions with commands in flight, by id.
        early_bytes: the total size of the batches that are waiting for lower sequence numbers.
        joined_count: the number of duplicates that shared an answer, for the status.
    """

    writes: Writes
    applied_end: Callable[[bytes], int]
    clock: Callable[[], float]
    bounds: Bounds = Bounds()
    pending_sessions: dict[bytes, PendingSession] = Factory(dict)
    early_bytes: int = 0
    joined_count: int = 0

    def write(self, sequence_range: SequenceRange, batch: Batch) -> None:
        """Queue a batch of a session if its sequence numbers are next in order.

        A duplicate of commands in flight shares their answer instead. A batch that came early waits
        for the lower numbers. A batch is refused if too many are unanswered or waiting.
        """
        pending_session = self.pending_sessions.get(sequence_range.session)
        if pending_session is not None and pending_session.has_gap:
            # A retry that fills the gap is queued behind them, so it must not make them valid.
            self.in_order([each for each in pending_session.pending.values() if each.payloads])
            pending_session.has_gap = False
            pending_session = self.pending_sessions.get(sequence_range.session)
        if pending_session is None:
            pending_session = self.pending_sessions[sequence_range.session] = PendingSession(
                sequence_range.session, self
            )
        if sequence_range.whole and sequence_range.first < pending_session.end:
            covering = pending_session.covering(sequence_range)
            if covering and _repeats(batch, covering):
                self._join(batch, sequence_range, covering)
                return
        if not self._is_next(sequence_range, pending_session):
            self._keep_early(batch, sequence_range, pending_session)
            return
        if len(pending_session.pending) >= self.bounds.session_batches:
            batch.finish(Overloaded("the session has too many unanswered batches of commands"))
            return
        sequence_range.pending_session = pending_session
        sequence_range.payloads = batch.payloads
        pending_session.pending[sequence_range] = batch
        if sequence_range.end > pending_session.end:
            pending_session.end = sequence_range.end
        self.writes.queue(batch)
        if pending_session.early:
            self._release(pending_session)

    def _is_next(self, sequence_range: SequenceRange, pending_session: SessionQueue) -> bool:
        first = sequence_range.first
        return (
            first <= pending_session.end
            or first <= sequence_range.low_mark
            or first <= self.applied_end(sequence_range.session)
        )

    def _join(
        self,
        batch: Batch,
        sequence_range: SequenceRange,
        covering: list[tuple[SequenceRange, Batch, int, int]],
    ) -> None:
        """Answer a duplicate with the outcomes of the batches that cover it [RULES S8]."""
        answers, count = self.writes.answers, len(batch.payloads)
        collector = OutcomeCollector(lambda result: answers.put(batch, result), {})
        takers = [collector.part(end - begin) for _, _, begin, end in covering]
        for taker, (own, first, begin, end) in zip(takers, covering, strict=True):
            own.copies += 1
            first.answer = _sharing_answer(first, first.answer, batch, count, taker, begin, end)
        sequence_range.is_copy = True
        batch.payloads = []
        self.joined_count += 1
        self.writes.deadlines.add(batch.deadline, batch)

    def _keep_early(
        self, batch: Batch, sequence_range: SequenceRange, pending_session: PendingSession
    ) -> None:
        """Hold a batch until the lower numbers arrive, or refuse it if too many wait [RULES S9]."""
        size_bytes = _early_bytes(batch)
        bounds = self.bounds
        is_full = is_too_much(self.early_bytes, size_bytes, bounds.early_bytes)
        if is_full or len(pending_session.early) >= bounds.early_batches:
            self.leave(pending_session)
            batch.finish(too_early(sequence_range))
            return
        sequence_range.pending_session = pending_session
        sequence_range.is_early = True
        pending_session.early[sequence_range] = batch
        self.early_bytes += size_bytes
        self.writes.deadlines.add(min(batch.deadline, self.clock() + EARLY_SECONDS), batch)

    def _release(self, pending_session: PendingSession) -> None:
        """Queue the session's batches that arrived out of order and no longer have to wait."""
        for sequence_range in sorted(pending_session.early, key=lambda each: each.first):
            if sequence_range.is_early and self._is_next(sequence_range, pending_session):
                self.write(sequence_range, pending_session.leave_early(sequence_range))

    def release(self) -> bool:
        """Queue the out-of-order batches of all sessions that no longer have to wait.

        Returns whether there were any.
        """
        before = self.early_bytes
        for pending_session in [
            pending_session
            for pending_session in self.pending_sessions.values()
            if pending_session.early
        ]:
            self._release(pending_session)
        return self.early_bytes < before

    def in_order(self, batches: list[Batch]) -> list[Batch]:
        """Return those of `batches` that are still in order, and refuse the others."""
        return [
            batch
            for batch in batches
            if batch.sequence_range is None or self._may_go(batch.sequence_range, batch)
        ]

    def _may_go(self, sequence_range: SequenceRange, batch: Batch) -> bool:
        """Return whether a batch that is about to be proposed is still in order, or refuse it.

        It is out of order if an earlier batch of its session has been refused since it was queued.
        """
        pending_session = sequence_range.pending_session
        if pending_session is None:
            self.writes.answers.put(batch, NotAppended("the leadership has changed"))
            return False
        if not self._is_next(sequence_range, pending_session):
            self.writes.answers.put(
                batch, NotAppended("an earlier command of the same session was refused")
            )
            return False
        if sequence_range.end > pending_session.end:
            pending_session.end = sequence_range.end
        return True

    def leave(self, pending_session: PendingSession) -> None:
        """Forget `pending_session` if it has no batches left."""
        if (
            not pending_session.pending
            and not pending_session.early
            and self.pending_sessions.get(pending_session.session) is pending_session
        ):
            del self.pending_sessions[pending_session.session]

    def forget(self, error: RaftError) -> None:
        """Forget all sessions and fail early batches with `error`, on leadership loss or shutdown.

        Appended batches are answered as usual, and so are the duplicates that joined them.
        """
        pending_sessions = self.pending_sessions
        self.pending_sessions = {}
        self.early_bytes = 0
        for pending_session in pending_sessions.values():
            for sequence_range in pending_session.pending:
                sequence_range.pending_session = None
            for sequence_range, batch in pending_session.early.items():
                sequence_range.pending_session = None
                self.writes.answers.put(batch, error)


def _repeats(batch: Batch, covering: list[tuple[SequenceRange, Batch, int, int]]) -> bool:
    """Return whether `batch` has the commands of the batches that cover it [RULES S10]."""
    originals = [each for own, _, begin, end in covering for each in own.payloads[begin:end]]
    # The headers differ in their low marks.
    return len(originals) == len(batch.payloads) and all(
        one[SESSION_HEADER_BYTES:] == other[SESSION_HEADER_BYTES:]
        for one, other in zip(originals, batch.payloads, strict=True)
    )


def _early_bytes(batch: Batch) -> int:
    return batch.size_bytes + EARLY_COST_BYTES


def _sharing_answer(
    first: Batch,
    answer: Answered,
    copy: Batch,
    count: int,
    taker: Answered,
    begin: int,
    end: int,
) -> Answered:
    """Return a callback that calls `answer`, and gives `taker` the outcomes [begin, end)."""

    def share(result: list[Outcome] | RaftError) -> None:
        if isinstance(result, Timeout):
            # The original has timed out, but the duplicate's deadline may be later.
            taker(
                OutcomeUnknown("an earlier copy of the command was not applied before its deadline")
                if result.appended
                else NotAppended("an earlier copy of the command was dropped at its deadline")
            )
        elif isinstance(result, RaftError):
            taker(result)
        else:
            # These are the commands' indexes, or upper bounds if they are not consecutive.
            copy.end = max(copy.end, min(first.start + end, first.end))
            copy.start = copy.end - (1 if first.shares_entries else count)
            taker(result[begin:end])
        answer(result)

    return share
