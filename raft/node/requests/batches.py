"""A node's batches of commands, which are appended and answered together."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol

from attrs import Factory, define

from raft.errors import NotAppended, RaftError
from raft.formats.records import HEADER_BYTES, Kind
from raft.node.requests.answers import Answered, Outcome, nobody

COMMAND: Final = Kind.COMMAND.value
BATCH_BYTES: Final = 16 << 10
"""The size limit of a batch that several callers share, since they are all answered together."""
GROUP_BYTES: Final = 64 << 10
"""The size limit for merging batches into one proposal. The core's log merges runs up to it too."""


class SessionQueue(Protocol):
    """The in-flight batches of one client session. See `session_order.PendingSession`."""

    end: int

    def closed(self, batch: Batch, sequence_range: SequenceRange) -> None:
        """Remove a batch that has been answered."""


@define(eq=False)
class SequenceRange:
    """The session and the sequence numbers of a batch's commands.

    Attributes:
        session: the session's id.
        first: the batch covers the numbers [first, end). Some may have no command, because a
            command that was refused individually or cancelled counts as answered.
        low_mark: the lowest number for which the client says that it has no answer.
        whole: whether every number has a command, so that the outcomes can answer duplicates.
        pending_session: the session that tracks the batch, unless it is answered or a duplicate.
        is_early: whether the batch is waiting for lower numbers to arrive.
        is_copy: whether the batch is a duplicate that shares the outcomes of batches in flight.
        copies: the number of duplicates that share this batch's outcomes.
        payloads: those of a queued batch, which its duplicates must repeat.
    """

    session: bytes
    first: int
    end: int
    low_mark: int
    whole: bool = True
    pending_session: SessionQueue | None = None
    is_early: bool = False
    is_copy: bool = False
    copies: int = 0
    payloads: Sequence[bytes] = ()

    def closed(self, batch: Batch) -> None:
        """Remove the answered `batch`, which owns this sequence range, from its pending session."""
        pending_session = self.pending_session
        self.pending_session = None
        if pending_session is not None:
            pending_session.closed(batch, self)

    def lengthen(self) -> None:
        """Extend the range by one sequence number."""
        self.end += 1
        if self.pending_session is not None:
            self.pending_session.end = max(self.pending_session.end, self.end)


def too_early(sequence_range: SequenceRange) -> NotAppended:
    """Return the error for a batch that arrived out of order and cannot wait any longer."""
    return NotAppended(
        f"sequence number {sequence_range.first} of the session came early: send the lower "
        "numbers first"
    )


@define(eq=False, repr=False)
class Batch:
    """Commands that are appended and answered together.

    `answer` is called with all outcomes in order, or with an error for the whole batch. `deadline`
    is in monotonic seconds. Once appended, the commands are the entries [start, end) of `term`.
    """

    payloads: list[bytes]
    """The encoded commands. The list is emptied once the batch is appended or answered."""
    deadline: float
    answer: Answered
    kind: int = COMMAND
    """The record kind of all of the batch's entries."""
    sequence_range: SequenceRange | None = None
    """The batch's sequence numbers, if its commands belong to a session."""
    frees_log: bool = False
    """Whether compaction needs this batch, so that a full disk does not refuse it [RULES D4]."""
    lingers: bool = False
    """Whether this batch of a session may wait briefly to share a turn with a later batch."""
    is_tick: bool = False
    """Whether it only advances the time, and so need not wait in a `WriteStage`."""
    shares_entries: bool = False
    """Whether its commands may share entries. `start` is then an upper bound of their indexes."""
    caller: object = None
    """The name in the certificate of the client that has sent it, if that is known."""
    taken: bool = False
    """Whether the step that appends the batch has begun, so that its commands are fixed."""
    start: int = 0
    end: int = 0
    term: int = 0
    outcomes: list[Outcome] = Factory(list)
    answered: bool = False
    """Set by `close`, which also drops `answer`, so that no batch is answered twice."""
    appended_at: float = 0.0

    @property
    def size_bytes(self) -> int:
        """The total size of the batch's records."""
        payloads = self.payloads
        if len(payloads) == 1:
            # This runs three times per box, and most boxes from clients hold one command.
            return len(payloads[0]) + HEADER_BYTES
        return sum(map(len, payloads)) + HEADER_BYTES * len(payloads)

    def cut(self, index: int) -> Batch | None:
        """Split off and return the entries from `index` on, or None if the batch is indivisible.

        Only a batch of independent callers can be split, since the parts may get different
        outcomes.
        """
        return None

    def close(self) -> Answered:
        """Mark the batch as answered, release its data, and return its answer callback."""
        if self.sequence_range is not None:
            self.sequence_range.closed(self)
        answer = self.answer
        self.answer = nobody
        self.answered = True
        self.payloads = []
        self.outcomes = []
        return answer

    def finish(self, result: list[Outcome] | RaftError) -> None:
        """Pass `result` to the batch's callback now, unless the batch is already answered.

        During a turn, use `Answers.put` instead, because the callback may call into the node.
        """
        if not self.answered:
            self.close()(result)


@define(eq=False)
class Group:
    """Batches that form one proposal to the core. Each is still answered separately."""

    batches: list[Batch]
    size_bytes: int

    @property
    def payloads(self) -> list[bytes]:
        """The commands of all batches, in order."""
        if len(self.batches) == 1:
            return self.batches[0].payloads
        return [payload for batch in self.batches for payload in batch.payloads]

    @property
    def kind(self) -> int:
        """The record kind, which is the same for all batches."""
        return self.batches[0].kind

    @property
    def count(self) -> int:
        """The total number of commands."""
        if len(self.batches) == 1:
            return len(self.batches[0].payloads)
        return sum(len(batch.payloads) for batch in self.batches)


def groups_of(batches: list[Batch]) -> list[Group]:
    """Merge consecutive batches of one kind into groups of at most `GROUP_BYTES`.

    A larger batch forms a group of its own. Merging pays the fixed cost of a proposal once per turn
    instead of once per box, which matters in the common case of many clients with one write each.
    """
    groups: list[Group] = []
    kind = -1
    for batch in batches:
        size_bytes = batch.size_bytes
        if batch.kind == kind and groups[-1].size_bytes + size_bytes <= GROUP_BYTES:
            groups[-1].batches.append(batch)
            groups[-1].size_bytes += size_bytes
        else:
            kind = batch.kind
            groups.append(Group([batch], size_bytes))
    return groups
