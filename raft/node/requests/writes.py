"""Writes on their way: from the caller to the log, and from the machine back to the caller.

The unit is a batch: the commands of one client's box, or all that this process's own
callers wrote in one turn. A batch is appended whole, in the order of issue, and answered
once, when its last command is applied. Nothing is kept for a single command.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import chain
from typing import Final

from attrs import Factory, define

from raft.errors import (
    InvariantViolated,
    OutcomeUnknown,
    RaftError,
    Superseded,
    Timeout,
)
from raft.node.requests.answers import Answers, Outcome
from raft.node.requests.batches import Batch, Group, too_early
from raft.node.requests.deadlines import Deadlines
from raft.replica.outcomes import NOTHING

TURN_BYTES: Final = 64 << 10
"""A caller may write when it is answered. After this much, a turn comes before more answers."""

NOT_COMMITTED = "the leader could not commit and apply entries in time; is a majority reachable?"
NOT_APPENDED = "the leader could not append entries in time"


@define
class Writes:
    """All batches of one server: queued, proposed in this turn, and appended."""

    answers: Answers
    queued: list[Batch] = Factory(list)
    queued_bytes: int = 0
    proposed: dict[int, Group] = Factory(dict)
    appended: deque[Batch] = Factory(deque)
    """In the order of their indexes, which never overlap."""
    replaced: list[Batch] = Factory(list)
    """Batches whose entries another leader's replaced, not yet definitely."""
    deadlines: Deadlines[Batch] = Factory(Deadlines)
    refused_count: int = 0
    """Commands that were refused before they reached the log."""
    commit_seconds: deque[float] = Factory(lambda: deque(maxlen=1 << 15))
    """From the step that appended each recent batch to its results, for metrics."""

    def queue(self, batch: Batch) -> None:
        """Take a batch for this turn's step."""
        self.queued.append(batch)
        self.queued_bytes += batch.size_bytes
        self.deadlines.add(batch.deadline, batch)

    def is_worth_a_turn(self) -> bool:
        """Tell whether so much is queued that followers should have it before more is written."""
        return self.queued_bytes >= TURN_BYTES

    def take_queued(self) -> list[Batch]:
        """Return what waits to be proposed, without what has been answered meanwhile."""
        self.queued_bytes = 0
        if not self.queued:
            return []
        taken, self.queued = self.queued, []
        for batch in taken:
            batch.taken = True
            if not batch.payloads:
                self.answers.put(batch, [])
        return [batch for batch in taken if not batch.answered]

    def commands_of(self, request: int) -> tuple[list[bytes], int]:
        """Return the commands of a proposal, and the kind of their entries."""
        group = self.proposed[request]
        return group.payloads, group.kind

    def accepted(self, request: int, start: int, end: int, term: int, now: float = 0.0) -> None:
        """Note where the batches of a proposal stand in the log."""
        batches = self.proposed.pop(request).batches
        # Entries of an older term from `start` on were replaced before these came.
        if self.appended:
            self.truncated(start)
        for batch in batches:
            batch.start, batch.term = start, term
            start += len(batch.payloads)
            batch.end = start
            batch.appended_at = now
            # The records are made: the cache and the disk have them.
            batch.payloads = []
        if start != end:
            raise InvariantViolated(f"a proposal's commands end at {start}, its entries at {end}")
        self.appended.extend(batches)

    @property
    def wanted(self) -> tuple[int, int]:
        """The indexes [from, end) that somebody waits for, gaps included."""
        if not self.appended:
            return 0, 0
        return self.appended[0].start, self.appended[-1].end

    def applied(self, first: int, outcomes: list[Outcome], now: float = 0.0) -> None:
        """Hand outcomes of consecutive entries from `first` on to their batches."""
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
        """Answer the batches that stand below index `end`: their entries have no results here."""
        while self.appended and self.appended[0].end <= end:
            batch = self.appended.popleft()
            self.answers.put(batch, [NOTHING] * (batch.end - batch.start))

    def truncated(self, start: int) -> None:
        """Another leader's entries stand from `start` on, for now.

        That is not definite yet: a server that still holds ours may be elected. The batch
        waits until an entry is applied in its place [RULES L9].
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
        """Answer the replaced batches of which the entries below `end` tell the fate.

        All of those are committed, the last one in `last_term`. Terms never fall along a
        log: behind an entry of a later term than its own, a batch can never come back.
        """
        waiting, self.replaced = self.replaced, []
        for batch in waiting:
            if batch.start >= end:
                if last_term > batch.term:
                    self.answers.put(batch, Superseded())
                else:
                    self.replaced.append(batch)
            elif term_at(batch.start) == batch.term:
                unknown = OutcomeUnknown("the command came back with another leader")
                self.answers.put(batch, unknown)
            else:
                self.answers.put(batch, Superseded())

    def swallowed(self, index: int) -> None:
        """An installed snapshot covers entries up to `index`: their outcomes are not known."""
        lost = [batch for batch in (*self.appended, *self.replaced) if batch.start <= index]
        self.replaced = [batch for batch in self.replaced if batch.start > index]
        while self.appended and self.appended[0].start <= index:
            self.appended.popleft()
        for batch in lost:
            self.answers.put(batch, OutcomeUnknown("an installed snapshot covers the command"))

    def give_up_by(self, deadline: float) -> None:
        """Leadership is lost: appended batches wait for a definite outcome till then at most."""
        for batch in (*self.appended, *self.replaced):
            if batch.deadline > deadline:
                batch.deadline = deadline
                self.deadlines.add(deadline, batch)

    def fail_all(self, queued: RaftError, appended: RaftError) -> None:
        """End everything: `queued` for what never reached the core, `appended` for the rest.

        What is proposed was taken by a step that did not come to its end. It may be on its
        way to the disk and to peers.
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

    def expire(self, now: float) -> None:
        """Answer what is past its deadline. An appended batch keeps its place, unanswered."""
        for batch in self.deadlines.due(now):
            sequence_range = batch.sequence_range
            if sequence_range is None or batch.deadline <= now:
                # Of a copy somebody else's entries are under way.
                under_way = bool(batch.end) or (
                    sequence_range is not None and sequence_range.is_copy
                )
                cause = NOT_COMMITTED if under_way else NOT_APPENDED
                self.answers.put(batch, Timeout(under_way, cause).after(None, "write"))
            elif sequence_range.is_early:
                self.answers.put(batch, too_early(sequence_range))
