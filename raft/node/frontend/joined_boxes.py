"""Merges the single commands or queries of many callers into one batch per turn.

It is common for a thousand clients to send one request each, or for an application to write in a
loop. Merging pays the fixed cost of a batch once for many such requests. Only the command and its
answer are handled individually.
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
"""The maximum number of queries in one merged batch, whose callers are answered together."""
JOINING_SHARE: Final = 0.02
"""A request joins a batch only if the batch is younger than this share of its timeout."""


Notifier = Callable[[Sequence[Any], int, list[Outcome] | RaftError], None]
"""Answers the callers of a batch, given the callers, the first log index and the result."""


def answer_each(
    waiting: Sequence[StatedAnswer],
    _: int,
    result: list[Outcome] | RaftError,
    unfit: Outcome = DROPPED,
) -> None:
    """Pass each callback in `waiting` its own packed outcome, and log any exceptions.

    An outcome that is too large to send is replaced by `unfit`.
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
            _log.failure("The callback for a request's answer raised an exception; this is a bug")


@define(eq=False)
class JoinedCommands(Batch):
    """A batch of commands from independent callers, who are answered through `notify`."""

    notify: Notifier = answer_each
    waiting: list[Any] = Factory(list)
    cancel: Callable[[Any], None] | None = None
    """The canceller that all of its Deferreds share, to avoid garbage collection overhead."""

    def cut(self, index: int) -> Batch:
        """Split off and return the entries from `index` on, together with their callers."""
        count = index - self.start
        rest = JoinedCommands([], self.deadline, nobody, notify=self.notify)
        rest.waiting, self.waiting = self.waiting[count:], self.waiting[:count]
        rest.taken, rest.term, rest.start, rest.end = True, self.term, index, self.end
        self.end = index
        return rest

    def close(self) -> Answered:
        """Mark the batch as answered, release its data, and return its answer callback."""
        super().close()
        waiting, self.waiting, self.cancel = self.waiting, [], None
        return partial(self.notify, waiting, self.start)


@define(eq=False)
class JoinedWrites:
    """Merges consecutive commands that have the same timeout into one batch."""

    context: NodeContext
    pending: PendingRequests
    notify: Notifier = answer_each
    _open: JoinedCommands | None = None
    _timeout_seconds: float = 0.0
    _until: float = 0.0
    _size_bytes: int = 0

    def write(self, payload: bytes, timeout_seconds: float) -> JoinedCommands:
        """Queue `payload`, and return the batch that it was added to.

        The caller must append the receiver of the result to that batch's `waiting` list at once.

        Raises:
            Overloaded, NodeStopped: the command was not queued.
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
        batch = self._open = JoinedCommands([], now + timeout_seconds, nobody, notify=self.notify)
        self._timeout_seconds, self._size_bytes = timeout_seconds, 0
        self._until = now + JOINING_SHARE * timeout_seconds
        self.pending.writes.queue(batch)
        self.context.turns.schedule()
        return batch


@define(eq=False)
class JoinedQueries(ReadBatch):
    """A batch of queries from independent callers, which may be split if it is slow."""

    waiting: list[StatedAnswer] = Factory(list)

    @property
    def size_bytes(self) -> int:
        """The approximate memory that the batch uses, counting each query as its own batch."""
        return sum(map(len, self.queries)) + READ_BYTES * len(self.queries)

    def add(self, query: bytes, answer: StatedAnswer) -> None:
        """Add a query to the batch, which must still be queued."""
        self.queries.append(query)
        self.waiting.append(answer)
        if self.reads is not None:
            self.reads.waiting_bytes += len(query) + READ_BYTES

    def close(self) -> Answered:
        """Mark the batch as answered, release its data, and return its answer callback."""
        answer, self.waiting = super().close(), []
        return answer

    def apart(self) -> list[ReadBatch]:
        """Return a separate batch for each query, and mark this one as answered."""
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
    """Merges consecutive queries with default consistency and the same timeout into one batch."""

    context: NodeContext
    pending: PendingRequests
    take: Callable[[ReadBatch], None]
    _open: JoinedQueries | None = None
    _timeout_seconds: float = 0.0
    _until: float = 0.0

    def read(self, query: bytes, timeout_seconds: float, answer: StatedAnswer) -> None:
        """Queue a linearizable `query`. `answer` is called with its packed result."""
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
