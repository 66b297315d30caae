"""Commands that are appended and answered together, and their numbers in a session."""

from __future__ import annotations

from typing import Final, Protocol

from attrs import Factory, define

from raft.errors import NotAppended, RaftError
from raft.formats.records import HEADER_BYTES, Kind
from raft.node.requests.answers import Answered, Outcome, nobody

COMMAND: Final = Kind.COMMAND.value
BATCH_BYTES: Final = 16 << 10
"""How large a batch of several callers may be: they are answered at once."""
GROUP_BYTES: Final = 64 << 10
"""The most that is joined to one proposal; the core's log joins sizes up to as much."""


class Queue(Protocol):
    """What is on its way of one session (`raft.node.requests.session_order.PendingSession`)."""

    end: int

    def closed(self, batch: Batch, sequence_range: SequenceRange) -> None:
        """Forget a batch: it is answered."""


@define(eq=False)
class SequenceRange:
    """Which numbers of which session a batch has.

    Attributes:
        session: its id.
        first: the numbers are [first, end). Some of them may be missing among the commands:
            what was refused by itself, or cancelled, counts as answered.
        low_mark: the lowest number without an answer, by the client's word.
        whole: whether no number is missing, so that copies can be answered from its outcomes.
        line: where the batch is kept, while it is neither answered nor a copy.
        is_early: it waits for the numbers before it.
        is_copy: it has joined others.
        copies: how many have joined it.
    """

    session: bytes
    first: int
    end: int
    low_mark: int
    whole: bool = True
    pending_session: Queue | None = None
    is_early: bool = False
    is_copy: bool = False
    copies: int = 0

    def closed(self, batch: Batch) -> None:
        """Forget `batch`, which has this place: it is answered."""
        pending_session, self.pending_session = self.pending_session, None
        if pending_session is not None:
            pending_session.closed(batch, self)

    def lengthen(self) -> None:
        """One more command follows."""
        self.end += 1
        if self.pending_session is not None:
            self.pending_session.end = max(self.pending_session.end, self.end)


def too_early(sequence_range: SequenceRange) -> NotAppended:
    """Return the answer to a batch that came before its turn, and waited in vain."""
    return NotAppended(
        f"number {sequence_range.first} of the session came early: send the numbers before it first"
    )


@define(eq=False)
class Batch:
    """Commands that are appended and answered together.

    `answer` takes all outcomes in order, or the error of the whole. `deadline` is in
    monotonic seconds. Entries [start, end) of `term` are the commands once appended.
    """

    payloads: list[bytes]
    deadline: float
    answer: Answered
    kind: int = COMMAND
    """Of its entries, as their records say; all of one kind."""
    sequence_range: SequenceRange | None = None
    """Its numbers, if its commands are those of a session."""
    frees_log: bool = False
    """The log can be compacted only behind it: it is appended on a full disk too [RULES D4]."""
    lingers: bool = False
    """It is in a session, and may wait for the turn of a later batch."""
    taken: bool = False
    """Its commands are fixed: the step that appends them has begun."""
    start: int = 0
    end: int = 0
    term: int = 0
    outcomes: list[Outcome] = Factory(list)
    answered: bool = False
    appended_at: float = 0.0

    @property
    def size_bytes(self) -> int:
        """The size of its records."""
        payloads = self.payloads
        if len(payloads) == 1:
            # Asked three times for each box, and most clients' boxes hold one command.
            return len(payloads[0]) + HEADER_BYTES
        return sum(map(len, payloads)) + HEADER_BYTES * len(payloads)

    def cut(self, index: int) -> Batch | None:
        """Keep the entries below `index`; return the others as a batch, or None to stay whole.

        Only callers that have nothing to do with each other may hear different things.
        """
        return None

    def close(self) -> Answered:
        """Count as answered, keep nothing more, and return what takes the answer."""
        if self.sequence_range is not None:
            self.sequence_range.closed(self)
        answer, self.answer, self.answered = self.answer, nobody, True
        self.payloads, self.outcomes = [], []
        return answer

    def finish(self, result: list[Outcome] | RaftError) -> None:
        """Answer at once, if it is not answered yet: for the caller's own call only."""
        if not self.answered:
            self.close()(result)


@define(eq=False)
class Group:
    """Batches that are one proposal to the core; each is still answered for itself."""

    batches: list[Batch]
    size_bytes: int

    @property
    def payloads(self) -> list[bytes]:
        """The commands of all of them, in order."""
        if len(self.batches) == 1:
            return self.batches[0].payloads
        return [payload for batch in self.batches for payload in batch.payloads]

    @property
    def kind(self) -> int:
        """What their entries are; the same for all of them."""
        return self.batches[0].kind

    @property
    def count(self) -> int:
        """How many commands there are."""
        if len(self.batches) == 1:
            return len(self.batches[0].payloads)
        return sum(len(batch.payloads) for batch in self.batches)


def groups_of(batches: list[Batch]) -> list[Group]:
    """Join batches of one kind, in order, to groups of at most GROUP_BYTES, or of one batch.

    What a proposal costs the core and the records is so paid for a turn's boxes together, and
    not for each: a thousand clients with one write each are the rule, not the exception.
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
