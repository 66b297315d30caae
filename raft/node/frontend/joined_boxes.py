"""Commands and queries that come one by one: those of one turn are one batch for all callers.

A thousand clients that ask for one thing at a time are the rule, not the exception, and so is an
application that writes in a loop. What a batch costs on its way to the log, or to the state, and
back is paid for a hundred of them together; what is left for each is its command, and its answer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import repeat
from typing import Any, Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.errors import NodeStopped, RaftError
from raft.formats.records import HEADER_BYTES
from raft.interfaces import StatedAnswer
from raft.node.context import NodeContext
from raft.node.requests.answers import DROPPED, TOO_LARGE, Answered, Outcome, nobody, pack_outcome
from raft.node.requests.batches import BATCH_BYTES, Batch
from raft.node.requests.pending import PendingRequests
from raft.node.requests.reads import BATCH_BYTES as READ_BYTES
from raft.node.requests.reads import ReadBatch

_log = Logger()

MOST_QUERIES: Final = 128
"""How many queries are joined: all of their callers are answered at once."""
JOINING_SHARE: Final = 0.02
"""A command that comes later than this share of its time-out gets a batch with its own deadline."""


Teller = Callable[[Sequence[Any], int, list[Outcome] | RaftError], None]
"""Tells callers, in their order, what became of their commands; the first one has that index."""


def answer_each(
    waiting: Sequence[StatedAnswer],
    _: int,
    result: list[Outcome] | RaftError,
    unfit: Outcome = DROPPED,
) -> None:
    """Give each of `waiting` the outcome of its own item; what one of them raises harms nobody.

    One that is too large to be sent is replaced by `unfit`.
    """
    results: Iterable[bytes | RaftError] = (
        repeat(result)
        if isinstance(result, RaftError)
        else map(pack_outcome, result, repeat(unfit))
    )
    for answer, packed in zip(waiting, results, strict=False):
        try:
            answer(packed)
        except Exception:
            _log.failure("An answer could not be given: this is a bug")


@define(eq=False)
class JoinedCommands(Batch):
    """Commands of several callers, which need not be answered together: `tell` answers them."""

    tell: Teller = answer_each
    waiting: list[Any] = Factory(list)
    cancel: Callable[[Any], None] | None = None
    """The one canceller of all its Deferreds: one for each would cost garbage collections."""

    def cut(self, index: int) -> Batch:
        """Keep the entries below `index`; return the others, with their own callers."""
        count = index - self.start
        rest = JoinedCommands([], self.deadline, nobody, tell=self.tell)
        rest.waiting, self.waiting = self.waiting[count:], self.waiting[:count]
        rest.taken, rest.term, rest.start, rest.end = True, self.term, index, self.end
        self.end = index
        return rest

    def close(self) -> Answered:
        """Count as answered, keep nothing more, and return what takes the answer."""
        super().close()
        waiting, self.waiting, self.cancel = self.waiting, [], None
        return partial(self.tell, waiting, self.start)


@define(eq=False)
class JoinedWrites:
    """Joins commands of one time-out, as long as no other batch comes between them."""

    context: NodeContext
    pending: PendingRequests
    tell: Teller = answer_each
    _open: JoinedCommands | None = None
    _timeout_seconds: float = 0.0
    _until: float = 0.0
    _size_bytes: int = 0

    def write(self, payload: bytes, timeout_seconds: float) -> JoinedCommands:
        """Queue `payload` behind all that was written before; its caller joins the `waiting`.

        Raises:
            Overloaded, NodeStopped: it is not queued.
        """
        context, pending, batch = self.context, self.pending, self._open
        if not context.turns.is_open:
            raise NodeStopped()
        size_bytes, queued = len(payload) + HEADER_BYTES, pending.writes.queued
        begins = (
            batch is None
            or not queued
            or queued[-1] is not batch
            or batch.answered
            or timeout_seconds != self._timeout_seconds
            or self._size_bytes + size_bytes > BATCH_BYTES
            or context.clock() > self._until
        )
        if begins and (overloaded := pending.backlog.refusal(timeout_seconds)) is not None:
            raise overloaded
        pending.reserve_space(size_bytes)
        if batch is None or begins:
            batch = self._begin(timeout_seconds)
        self._size_bytes += size_bytes
        batch.payloads.append(payload)
        return batch

    def _begin(self, timeout_seconds: float) -> JoinedCommands:
        now = self.context.clock()
        batch = self._open = JoinedCommands([], now + timeout_seconds, nobody, tell=self.tell)
        self._timeout_seconds, self._size_bytes = timeout_seconds, 0
        self._until = now + JOINING_SHARE * timeout_seconds
        self.pending.writes.queue(batch)
        self.context.turns.schedule()
        return batch


@define(eq=False)
class JoinedQueries(ReadBatch):
    """Queries of several callers, which need not be answered from one state."""

    waiting: list[StatedAnswer] = Factory(list)

    @property
    def size_bytes(self) -> int:
        """What keeping it costs, about: as much as one batch for each query."""
        return sum(map(len, self.queries)) + READ_BYTES * len(self.queries)

    def add(self, query: bytes, answer: StatedAnswer) -> None:
        """Take one more, while it is queued."""
        self.queries.append(query)
        self.waiting.append(answer)
        if self.reads is not None:
            self.reads.waiting_bytes += len(query) + READ_BYTES

    def close(self) -> Answered:
        """Count as answered, keep nothing more, and return what takes the answer."""
        answer, self.waiting = super().close(), []
        return answer

    def apart(self) -> list[ReadBatch]:
        """Return a batch for each query; this one counts as answered."""
        singles: list[ReadBatch] = [
            ReadBatch(
                [query],
                self.deadline,
                partial(answer_each, [answer], 0, unfit=TOO_LARGE),
                index=self.index,
                caller=answer,
            )
            for query, answer in zip(self.queries, self.waiting, strict=True)
        ]
        self.close()
        return singles


@define(eq=False)
class JoinedReads:
    """Joins queries of one time-out that ask for nothing special."""

    context: NodeContext
    pending: PendingRequests
    take: Callable[[ReadBatch], None]
    _open: JoinedQueries | None = None
    _timeout_seconds: float = 0.0
    _until: float = 0.0

    def read(self, query: bytes, timeout_seconds: float, answer: StatedAnswer) -> None:
        """Answer `query` from a state that is current; `answer` takes its packed result."""
        context, batch, reads = self.context, self._open, self.pending.reads
        if (
            batch is None
            or not reads.queued
            or reads.queued[-1] is not batch
            or batch.answered
            or timeout_seconds != self._timeout_seconds
            or len(batch.waiting) >= MOST_QUERIES
            or self.pending.is_read_queue_full(batch)
            or context.clock() > self._until
        ):
            now, waiting = context.clock(), [answer]
            deadline, answered = (
                now + timeout_seconds,
                partial(answer_each, waiting, 0, unfit=TOO_LARGE),
            )
            batch = JoinedQueries([query], deadline, answered, waiting=waiting)
            self._until = now + JOINING_SHARE * timeout_seconds
            self._open, self._timeout_seconds = batch, timeout_seconds
            self.take(batch)
            return
        batch.add(query, answer)
