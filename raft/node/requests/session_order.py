"""Commands of sessions before the append: in the order of their numbers, copies joined.

What makes a command of a session take effect once is the replica's, at the apply. Here, at
the leader, is what comes before:

- *Order* [RULES S9]: a number is appended only behind all numbers below it. Those are
  appended, or applied, or below the low mark. A batch that comes before its turn waits a moment
  for the others, or is refused; and what is refused takes with it all that is queued behind it
  in its session.
- *Joining* [RULES S8]: a copy of commands that are on their way gets their answer, and takes
  no place in the log. It is an economy and nothing rests on it: a copy that is not wholly
  covered by what is on its way is appended again, and the replica answers it from memory.

Nothing is kept of a session without a command on its way, and nothing at all by a follower: what an
old leader appended may be gone.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile
from typing import Final

from attrs import Factory, define

from raft.errors import NotAppended, OutcomeUnknown, Overloaded, RaftError, Timeout
from raft.node.bounds import Bounds
from raft.node.requests.answers import Answered, Outcome
from raft.node.requests.batches import Batch, Queue, SequenceRange, too_early
from raft.node.requests.outcome_collector import OutcomeCollector
from raft.node.requests.writes import Writes
from raft.transport.overload import is_too_much

EARLY_SECONDS: Final = 0.5
"""How long a batch waits for the numbers before it; its client still has time to send it again."""
EARLY_COST_BYTES: Final = 4096
"""What a batch that waits counts for besides its records: it bounds the number of small ones."""
COPIES: Final = 16
"""How many copies may join one batch."""


@define(eq=False)
class PendingSession:
    """What is on its way of one session.

    Attributes:
        end: behind the highest number that is on its way; a lower one if some were refused.
        pending: batches that are queued or appended, in the order in which they came.
        early: batches that wait for others.
    """

    session: bytes
    owner: SessionOrder
    end: int = 0
    pending: dict[SequenceRange, Batch] = Factory(dict)
    early: dict[SequenceRange, Batch] = Factory(dict)

    def covering(
        self, sequence_range: SequenceRange
    ) -> list[tuple[SequenceRange, Batch, int, int]]:
        """Return what has the numbers of `sequence_range`, all of them, or nothing.

        Each with the range of its commands, from 0, that are meant.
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
        """Forget `batch`; if it was refused, what comes behind it has lost its turn."""
        if sequence_range.is_early:
            self.leave_early(sequence_range)
        else:
            if batch.payloads:
                # It was never appended. What is queued behind it finds that out by this end,
                # which only falls: those before it may have lost their turn themselves.
                before = takewhile(lambda own: own is not sequence_range, self.pending)
                self.end = min(self.end, max((own.end for own in before), default=0))
            del self.pending[sequence_range]
        self.owner.leave(self)

    def leave_early(self, sequence_range: SequenceRange) -> Batch:
        """Let a batch wait no more."""
        batch = self.early.pop(sequence_range)
        self.owner.early_bytes -= _early_bytes(batch)
        sequence_range.pending_session, sequence_range.is_early = None, False
        return batch


@define(eq=False)
class SessionOrder:
    """The lines of all sessions of which something is on its way.

    Attributes:
        writes: takes the batches whose turn has come.
        applied_end: for a session's id, the number behind the highest one that is applied.
        clock: monotonic seconds.
        bounds: how much may wait; what is done for each batch of a session looks at others.
        lines: by session.
        early_bytes: of all batches that wait for others.
        joined_count: how many copies were joined, for the status.
    """

    writes: Writes
    applied_end: Callable[[bytes], int]
    clock: Callable[[], float]
    bounds: Bounds = Bounds()
    pending_sessions: dict[bytes, PendingSession] = Factory(dict)
    early_bytes: int = 0
    joined_count: int = 0

    def write(self, sequence_range: SequenceRange, batch: Batch) -> None:
        """Queue a batch, let it join others or wait for them, or refuse it."""
        pending_session = self.pending_sessions.get(sequence_range.session)
        if pending_session is None:
            pending_session = self.pending_sessions[sequence_range.session] = PendingSession(
                sequence_range.session, self
            )
        if sequence_range.whole and sequence_range.first < pending_session.end:
            covering = pending_session.covering(sequence_range)
            if covering:
                self._join(batch, sequence_range, covering)
                return
        if not self._is_next(sequence_range, pending_session):
            self._hold(batch, sequence_range, pending_session)
            return
        if len(pending_session.pending) >= self.bounds.session_batches:
            batch.finish(Overloaded("too many boxes of the session have no answer yet"))
            return
        sequence_range.pending_session = pending_session
        pending_session.pending[sequence_range] = batch
        pending_session.end = max(pending_session.end, sequence_range.end)
        self.writes.queue(batch)
        if pending_session.early:
            self._release(pending_session)

    def _is_next(self, sequence_range: SequenceRange, pending_session: Queue) -> bool:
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
        """Let `batch` get the outcomes of those that have its numbers [RULES S8]."""
        answers, count = self.writes.answers, len(batch.payloads)
        collector = OutcomeCollector(lambda result: answers.put(batch, result), {})
        takers = [collector.part(end - begin) for _, _, begin, end in covering]
        for taker, (own, first, begin, end) in zip(takers, covering, strict=True):
            own.copies += 1
            first.answer = _telling(first, first.answer, batch, count, taker, begin, end)
        sequence_range.is_copy = True
        batch.payloads = []
        self.joined_count += 1
        self.writes.deadlines.add(batch.deadline, batch)

    def _hold(
        self, batch: Batch, sequence_range: SequenceRange, pending_session: PendingSession
    ) -> None:
        """Let a batch wait for the numbers before it, if there is room [RULES S9]."""
        size_bytes = _early_bytes(batch)
        bounds = self.bounds
        is_full = is_too_much(self.early_bytes, size_bytes, bounds.early_bytes)
        if is_full or len(pending_session.early) >= bounds.early_batches:
            self.leave(pending_session)
            batch.finish(too_early(sequence_range))
            return
        sequence_range.pending_session, sequence_range.is_early = pending_session, True
        pending_session.early[sequence_range] = batch
        self.early_bytes += size_bytes
        self.writes.deadlines.add(min(batch.deadline, self.clock() + EARLY_SECONDS), batch)

    def _release(self, pending_session: PendingSession) -> None:
        """Queue those early ones whose turn has come."""
        for sequence_range in sorted(pending_session.early, key=lambda each: each.first):
            if sequence_range.is_early and self._is_next(sequence_range, pending_session):
                self.write(sequence_range, pending_session.leave_early(sequence_range))

    def release(self) -> bool:
        """Queue the early ones whose turn has come because others were applied; tell if any."""
        before = self.early_bytes
        for pending_session in [
            pending_session
            for pending_session in self.pending_sessions.values()
            if pending_session.early
        ]:
            self._release(pending_session)
        return self.early_bytes < before

    def in_order(self, batches: list[Batch]) -> list[Batch]:
        """Return those of `batches`, about to be proposed, that are still next in their line."""
        return [
            batch
            for batch in batches
            if batch.sequence_range is None or self._may_go(batch.sequence_range, batch)
        ]

    def _may_go(self, sequence_range: SequenceRange, batch: Batch) -> bool:
        """Tell whether the batch, which is about to be proposed, still has its turn.

        It has not if one before it was refused since it was queued; it is refused then.
        """
        pending_session = sequence_range.pending_session
        if pending_session is None:
            self.writes.answers.put(batch, NotAppended("the leadership has changed"))
            return False
        if not self._is_next(sequence_range, pending_session):
            self.writes.answers.put(batch, NotAppended("what comes before it was refused"))
            return False
        pending_session.end = max(pending_session.end, sequence_range.end)
        return True

    def leave(self, pending_session: PendingSession) -> None:
        """Keep nothing of a line in which nothing is."""
        if (
            not pending_session.pending
            and not pending_session.early
            and self.pending_sessions.get(pending_session.session) is pending_session
        ):
            del self.pending_sessions[pending_session.session]

    def forget(self, error: RaftError) -> None:
        """Leadership is lost, or the node ends: what waits for others is refused with `error`.

        What is appended is answered as ever, and so are the copies that joined it.
        """
        pending_sessions, self.pending_sessions = self.pending_sessions, {}
        self.early_bytes = 0
        for pending_session in pending_sessions.values():
            for sequence_range in pending_session.pending:
                sequence_range.pending_session = None
            for sequence_range, batch in pending_session.early.items():
                sequence_range.pending_session = None
                self.writes.answers.put(batch, error)


def _early_bytes(batch: Batch) -> int:
    return batch.size_bytes + EARLY_COST_BYTES


def _telling(
    first: Batch,
    answer: Answered,
    copy: Batch,
    count: int,
    taker: Answered,
    begin: int,
    end: int,
) -> Answered:
    """Return what gives `answer` the result, and `taker` that of commands [begin, end)."""

    def tell(result: list[Outcome] | RaftError) -> None:
        if isinstance(result, Timeout):
            # It is the first one's time that is over; the copy's may not be.
            taker(
                OutcomeUnknown("the copy before it was not applied in its time")
                if result.appended
                else NotAppended("the copy before it was dropped at its deadline")
            )
        elif isinstance(result, RaftError):
            taker(result)
        else:
            # The indexes of its commands, or if they are not consecutive higher ones.
            copy.end = max(copy.end, first.start + end)
            copy.start = copy.end - count
            taker(result[begin:end])
        answer(result)

    return tell
