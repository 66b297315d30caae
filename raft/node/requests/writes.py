"""Tracks writes from the caller to the log, and their results from the state machine back.

The unit is a batch: the commands of one client request, or those that several callers wrote in one
turn. A batch is appended in order, and is answered when its last command is applied. Tracking
batches instead of single commands keeps the cost of a command low.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from itertools import chain
from typing import Final

from attrs import Factory, define

from raft.errors import InvariantViolated, OutcomeUnknown, RaftError, Superseded, Timeout
from raft.node.requests.answers import Answers, Outcome
from raft.node.requests.batches import Batch, Group, too_early
from raft.node.requests.deadlines import Deadlines
from raft.replica.outcomes import NOTHING

TURN_BYTES: Final = 64 << 10
"""Callbacks may write again. Once this much is queued, a turn runs before more callbacks do."""

NOT_COMMITTED = "the leader could not commit and apply entries in time; is a majority reachable?"
NOT_APPENDED = "the leader could not append entries in time"
CAME_EARLY = (
    "of the session has waited for a lower one. Send that first, or raise low_mark above it if it "
    "was refused"
)


@define
class Writes:
    """A node's pending batches of writes.

    A batch is `queued` until the next turn, `proposed` while the core steps, and then `appended`.
    It moves to `replaced` if another leader overwrites its entries. Invariant: a batch is in at
    most one of these four collections. If an appended batch times out, its caller is answered, but
    the batch stays in `appended` until it is applied.
    """

    answers: Answers
    queued: list[Batch] = Factory(list)
    queued_bytes: int = 0
    proposed: dict[int, Group] = Factory(dict)
    appended: deque[Batch] = Factory(deque)
    """Invariant: the batches are in the order of their log indexes, which never overlap."""
    replaced: list[Batch] = Factory(list)
    """Batches whose entries another leader has overwritten, but which could still be committed."""
    deadlines: Deadlines[Batch] = Factory(Deadlines)
    refused_count: int = 0
    """The number of commands that were refused before they reached the log."""
    commit_seconds: deque[float] = Factory(lambda: deque(maxlen=1 << 15))
    """The time from append to result for each recent batch, for metrics."""

    def queue(self, batch: Batch) -> None:
        """Queue a batch for this turn's step."""
        self.queued.append(batch)
        self.queued_bytes += batch.size_bytes
        self.deadlines.add(batch.deadline, batch)

    def is_worth_a_turn(self) -> bool:
        """Return whether enough is queued to replicate it before callers write any more."""
        return self.queued_bytes >= TURN_BYTES

    def take_queued(self) -> list[Batch]:
        """Empty the queue, and return its batches except those that are already answered.

        The batches are marked as `taken`. One without commands is answered with no outcomes.
        """
        self.queued_bytes = 0
        if not self.queued:
            return []
        taken = self.queued
        self.queued = []
        unanswered = []
        for batch in taken:
            batch.taken = True
            if not batch.payloads:
                self.answers.put(batch, [])
            elif not batch.answered:
                unanswered.append(batch)
        return unanswered

    def commands_of(self, request: int) -> tuple[list[bytes], int]:
        """Return the commands of a proposal, and the kind of their entries."""
        group = self.proposed[request]
        return group.payloads, group.kind

    def accepted(self, request: int, start: int, end: int, term: int, now: float = 0.0) -> None:
        """Record the log indexes that the core has assigned to the batches of a proposal."""
        batches = self.proposed.pop(request).batches
        # Any entries of an older term from `start` on have been replaced by these.
        if self.appended:
            self.truncated(start)
        for batch in batches:
            batch.start = start
            batch.term = term
            start += len(batch.payloads)
            batch.end = start
            batch.appended_at = now
            # The commands are now encoded as records, which the cache and the disk hold.
            batch.payloads = []
        if start != end:
            raise InvariantViolated(
                f"a proposal's commands end at index {start - 1}, but the log entries made from "
                f"them end at index {end - 1}; this is a bug"
            )
        self.appended.extend(batches)

    @property
    def wanted(self) -> tuple[int, int]:
        """The range [start, end) of log indexes that covers all appended batches, or (0, 0)."""
        if not self.appended:
            return 0, 0
        return self.appended[0].start, self.appended[-1].end

    def applied(self, first: int, outcomes: list[Outcome], now: float = 0.0) -> None:
        """Distribute the outcomes of the entries from index `first` on to their batches.

        A batch is answered once it has all of its outcomes. In a batch of independent callers,
        those whose commands are applied are answered at once.
        """
        end, at = first + len(outcomes), first
        while self.appended and self.appended[0].start < end:
            batch = self.appended[0]
            at = max(at, batch.start)
            part = outcomes[at - first : batch.end - first]
            batch.outcomes = batch.outcomes + part if batch.outcomes else part
            at += len(part)
            if at < batch.end:
                if (rest := self._cut(batch, at)) is not None:
                    self.appended[0] = rest
                    self.answers.put(batch, batch.outcomes)
                return
            self.appended.popleft()
            self.answers.put(batch, batch.outcomes)
            self.commit_seconds.append(now - batch.appended_at)

    def _cut(self, batch: Batch, index: int) -> Batch | None:
        rest = None if batch.answered else batch.cut(index)
        if rest is not None:
            rest.appended_at = batch.appended_at
            self.deadlines.add(rest.deadline, rest)
        return rest

    def committed(self, end: int) -> None:
        """Answer the batches below index `end` with empty results, because they are committed.

        This is for a node with the setting `hold`, which applies no entries.
        """
        while self.appended and self.appended[0].end <= end:
            batch = self.appended.popleft()
            self.answers.put(batch, [NOTHING] * (batch.end - batch.start))

    def truncated(self, start: int) -> None:
        """Record that another leader has overwritten the entries from `start` on.

        Their outcome is not definite yet, because a node that still has them may be elected. A
        batch therefore waits until an entry is applied at its index [RULES L9].

        An indivisible batch that is only partly overwritten fails at once with `OutcomeUnknown`.
        """
        while self.appended and self.appended[-1].end > start:
            batch = self.appended.pop()
            rest = self._cut(batch, start) if batch.start < start else None
            if rest is not None:
                self.appended.append(batch)
                self.replaced.append(rest)
                return
            if batch.start < start:
                unknown = OutcomeUnknown("part of the batch was replaced by another leader")
                self.answers.put(batch, unknown)
            elif not batch.answered:
                self.replaced.append(batch)

    def settle_replaced(self, end: int, last_term: int, term_at: Callable[[int], int]) -> None:
        """Answer the replaced batches whose outcome follows from the entries below `end`.

        Those entries are all committed, and the last has `last_term`. Terms never decrease along a
        log, so a batch can never be committed after an entry of a later term than its own.
        """
        waiting = self.replaced
        self.replaced = []
        for batch in waiting:
            if batch.start >= end:
                if last_term > batch.term:
                    self.answers.put(batch, Superseded())
                else:
                    self.replaced.append(batch)
            elif term_at(batch.start) == batch.term:
                unknown = OutcomeUnknown(
                    "the command was overwritten on this node, but another leader has committed "
                    "at least part of its batch"
                )
                self.answers.put(batch, unknown)
            else:
                self.answers.put(batch, Superseded())

    def covered_by_snapshot(self, index: int) -> None:
        """Fail the batches up to `index` with `OutcomeUnknown`, because a snapshot covers them."""
        lost = [batch for batch in (*self.appended, *self.replaced) if batch.start <= index]
        self.replaced = [batch for batch in self.replaced if batch.start > index]
        while self.appended and self.appended[0].start <= index:
            self.appended.popleft()
        for batch in lost:
            self.answers.put(
                batch,
                OutcomeUnknown(
                    "the command's result is unknown, because a snapshot from the leader replaced "
                    "its entry"
                ),
            )

    def give_up_by(self, deadline: float, kinds: Container[int] | None = None) -> None:
        """Shorten the deadlines of the appended batches to `deadline`, after leadership is lost.

        If `kinds` are given, batches of other kinds keep their deadlines.
        """
        for batch in (*self.appended, *self.replaced):
            if batch.deadline > deadline and (kinds is None or batch.kind in kinds):
                batch.deadline = deadline
                self.deadlines.add(deadline, batch)

    def fail_all(self, queued: RaftError, appended: RaftError) -> None:
        """Fail all batches: with `queued` if they never reached the core, else with `appended`.

        A batch in `proposed` belongs to a step that did not finish, so it may have reached the disk
        or the peers.
        """
        for batch in self.take_queued():
            self.answers.put(batch, queued)
        groups = [group.batches for group in self.proposed.values()]
        for batch in chain(*groups, self.appended, self.replaced):
            self.answers.put(batch, appended)
        self.proposed.clear()
        self.appended.clear()
        self.replaced.clear()
        self.deadlines.clear()

    def expire(self, now: float, pause_reason: str = "") -> None:
        """Time out overdue batches. An appended batch stays in `appended` until it is applied."""
        for batch in self.deadlines.due(now):
            sequence_range = batch.sequence_range
            if sequence_range is None or batch.deadline <= now:
                # A duplicate counts as appended, because its original may be in the log.
                is_in_flight = bool(batch.end) or (
                    sequence_range is not None and sequence_range.is_copy
                )
                cause = NOT_COMMITTED if is_in_flight else NOT_APPENDED
                cause = cause if is_in_flight else pause_reason or cause
                if sequence_range is not None and sequence_range.is_early:
                    cause = f"sequence number {sequence_range.first} {CAME_EARLY}"
                self.answers.put(batch, Timeout(is_in_flight, cause).after(None, "write"))
            elif sequence_range.is_early:
                self.answers.put(batch, too_early(sequence_range))
