"""Exactly-once writes of an application that embeds a node.

They pass through a `SessionWriteQueue`, like the writes of a `RaftClient`. Instead of a connection,
the queue has a link that appends to this node's log, or forwards to the leader. The first write
opens a session. If that session expires, the next write opens a new session.
"""

from __future__ import annotations

import math
import secrets
import sys
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count
from typing import Any, Final, TypeVar

from twisted.internet.defer import CancelledError, Deferred, fail, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.batching.batches import BatchDeadlines, RequestBatch
from raft.batching.deferred_bulk import BulkWrites, DeferredBulkWrite, as_of_now
from raft.batching.iterators import AsyncBulkWrite, BulkWriteGuard, Wait
from raft.batching.pipeline import Pipeline
from raft.batching.request_queues import Hooks, RequestQueue
from raft.batching.session_writes import SessionWriteQueue
from raft.batching.slots import Slots
from raft.codec import Codec
from raft.core.outputs import Refusal
from raft.errors import NotLeader, OutcomeUnknown, RaftError
from raft.formats.records import NONCE_BYTES
from raft.interfaces import PLAIN_TERMS, ReadTerms
from raft.node.frontend.forwarding import Forwarder
from raft.node.frontend.local_calls import decoded
from raft.node.frontend.retries import Retries
from raft.node.frontend.session_entries import SessionEntries
from raft.node.requests.answers import Outcome, error_of
from raft.node.requests.refusals import refusal
from raft.numbering import Numbering, OpenedSession, SessionCall
from raft.transport.client.boxes import Results
from raft.transport.client.retry_rules import Meaning, meaning
from raft.transport.client.session_rules import ClientSession
from raft.transport.overload import Admission

OPEN_SECONDS: Final = 3.0
"""The timeout of one attempt to open a session."""

T = TypeVar("T")

_log = Logger()

WriteBatch = Callable[[list[bytes], SessionCall, float], Deferred[list[Outcome]]]
"""Writes encoded commands with a timeout in seconds, here or through the leader."""


class WriteOnce:
    """The session queue of one node's own writes."""

    def __init__(
        self,
        retries: Retries,
        forwarder: Forwarder,
        sessions: SessionEntries,
        codec: Codec,
        write_batch: WriteBatch,
    ) -> None:
        """Start without a session."""
        context = retries.context
        self.context, self.serving, self.forwarder = context, retries.serving, forwarder
        self.sessions, self.codec, self.write_batch = sessions, codec, write_batch
        self.retries = retries
        hooks = Hooks(
            begin=self._begin,
            refused=self._back_off,
            delivered=self._forget_error,
            wake=self._wake,
            filled=_ignore,
            seconds=context.clock,
            last_error=self._why_unsent,
            seen=_ignore,
            split=self._split,
        )
        self._queue = SessionWriteQueue(sys.maxsize, hooks, self._open_session)
        self._queue.admission = _AdmitAll()
        self._link = _LeaderLink(lambda *arguments: self.attempt(write_batch, *arguments))
        self._numbers = count()
        self._bulk_writes = BulkWrites(context.reactor)
        self.bulk_guard = BulkWriteGuard()
        self._deadlines = BatchDeadlines(context.reactor, context.clock, self._queue.expire)
        self._next_flush: Any = None
        self._backoff: Deferred[None] | None = None
        self._last_error: RaftError | None = None
        self._is_opening = False
        self._forwarded: dict[Deferred[Any], str | None] = {}
        """The attempts that were forwarded, each with the leader that it went to."""

    def write(self, command: object, seconds: float) -> Deferred[Any]:
        """See `RaftService.write_once`."""
        try:
            if self.bulk_guard.suspects:
                self.bulk_guard.check()
            payload = self.codec.encode(command)
        except RaftError as error:
            return fail(error)
        return self._queue.add(payload, seconds).addCallback(self._decode)

    def write_encoded(self, payload: bytes, seconds: float) -> Deferred[bytes]:
        """Write a command that is encoded and checked; fires with its encoded result."""
        return self._queue.add(payload, seconds)

    def write_many(self, commands: Iterable[object], seconds: float) -> DeferredBulkWrite:
        """See `RaftService.write_many`."""
        self.bulk_guard.check_before_another()
        pipeline = Pipeline(as_of_now(commands), self.codec.encode, self.context.clock, seconds)
        return self._bulk_writes.add(pipeline, partial(self.write_chunk, seconds=seconds))

    def write_lazily(self, commands: Iterable[object], seconds: float) -> AsyncBulkWrite:
        """See `AsyncNode.write_many`."""
        pipeline = Pipeline(commands, self.codec.encode, self.context.clock, seconds)
        return AsyncBulkWrite(pipeline, partial(self.write_chunk, seconds=seconds))

    def write_chunk(self, payloads: list[bytes], seconds: float) -> Wait:
        """Begin to write encoded commands; return the function that waits for their outcomes."""
        self.serving.check_thread()
        slots = Slots(self.context.reactor, len(payloads))
        self._queue.add_many(payloads, slots.each, seconds, None)
        return lambda: slots.wait().addCallback(self._decode_all)

    def _decode(self, content: bytes) -> Any:
        value = decoded(self.context, content)
        return Failure(value) if isinstance(value, RaftError) else value

    def _decode_all(self, outcomes: list[bytes | RaftError]) -> list[Any]:
        context = self.context
        return [it if isinstance(it, RaftError) else decoded(context, it) for it in outcomes]

    def flush(self) -> None:
        """Send the queued writes, unless a backoff is in progress.

        Unsent writes fail instead if this node has stopped, or if the leader has no client address.
        """
        if self._next_flush is not None and self._next_flush.active():
            self._next_flush.cancel()
        self._next_flush = self._queue.open = None
        if not self.serving.is_on:
            self._queue.fail_unsent(self.serving.refusal())
        elif self.forwarder.follows and not self.forwarder.leader_address:
            self._queue.fail_unsent(NotLeader(self.context.server.leader_id))
        elif self._backoff is None:
            self._queue.send(self._link)

    def close(self) -> None:
        """Fail all unanswered writes, and cancel all timers."""
        self._queue.close(self.serving.refusal())
        self._bulk_writes.close()
        try:
            self.bulk_guard.close()
        except RaftError as error:
            # The stop of a service has no caller who could handle it.
            _log.error("{error}", error=error)
        self.flush()
        self._deadlines.stop()
        if self._backoff is not None:
            self._backoff.cancel()

    # The hooks of the queue.

    def _begin(self, queue: RequestQueue, seconds: float) -> RequestBatch:
        batch = RequestBatch(queue, next(self._numbers), seconds, self.context.clock() + seconds)
        self._deadlines.add(batch)
        self._wake()
        return batch

    def _split(self, batch: RequestBatch, kept_count: int) -> RequestBatch:
        rest = batch.split(kept_count, next(self._numbers))
        self._deadlines.add(rest)
        return rest

    def _why_unsent(self) -> RaftError | None:
        server = self.context.server
        return self._last_error if server.leader_id else refusal(self.context, Refusal.NOT_LEADER)

    def _wake(self) -> None:
        if self._next_flush is None and self._queue.closed is None:
            self._next_flush = self.context.reactor.callLater(0, self.flush)

    def _back_off(self, error: RaftError, _link: object) -> None:
        def resume(_: object) -> None:
            self._backoff = None
            # Writes that still wait may time out during the next attempt, and must name the cause.
            if not self._queue.wanted:
                self._forget_error()
            self._wake()

        self._last_error = error
        if self._backoff is None and self._queue.closed is None:
            self._backoff = self.retries.pause(math.inf)
            self._backoff.addBoth(resume)

    def _forget_error(self) -> None:
        self._last_error = None

    def _open_session(self, _link: object) -> None:
        def opened(session: OpenedSession) -> None:
            self._is_opening = False
            self._forget_error()
            self._queue.begin(ClientSession(Numbering(session)))

        def failed(failure: Failure) -> None:
            self._is_opening, error = False, failure.value
            if isinstance(error, RaftError) and meaning(error) is not Meaning.FINAL:
                self._back_off(error, self._link)
            else:
                self._queue.refuse_all(error or CancelledError())

        if not self._is_opening:
            self._is_opening, nonce = True, secrets.token_bytes(NONCE_BYTES)
            send = partial(self.sessions.open, OPEN_SECONDS, nonce, anywhere=True)
            maybeDeferred(self.attempt, send).addCallbacks(opened, failed)

    # Attempts.

    def attempt(self, send: Callable[..., Deferred[T]], *arguments: object) -> Deferred[T]:
        """Call `send(*arguments)` once, to make a request at this node or through the leader.

        A forwarded request fails with `OutcomeUnknown` as soon as another leader is known. If the
        leader has no client address, `send` is not called and the Deferred fails with `NotLeader`.
        """
        leader = self.context.server.leader_id
        if not self.forwarder.follows:
            return send(*arguments)
        if self.serving.is_on and not self.forwarder.leader_address:
            return fail(NotLeader(leader))

        def ended(result: Any) -> Any:
            is_replaced = self._forwarded.pop(sent, None) is None
            if is_replaced and isinstance(result, Failure) and result.check(CancelledError):
                raise OutcomeUnknown("the leader has changed")
            return result

        sent = send(*arguments)
        self._forwarded[sent] = leader
        return sent.addBoth(ended)

    def leader_changed(self, leader: str | None) -> None:
        """Abort the attempts at an old leader, which would never answer if it hangs."""
        for sent, asked in list(self._forwarded.items()):
            if leader is not None and leader != asked and sent in self._forwarded:
                del self._forwarded[sent]
                sent.cancel()


def _ignore(*_: object) -> None:
    pass


class _AdmitAll(Admission):
    """Refuses nothing, because the leader has its own admission control."""

    def learn(self, size_bytes: int, begun: float, now: float) -> None:
        """Learn no rate."""


class _LeaderLink:
    """The `BatchLink` of a node, which is its own `BatchConnection`. Its results stay encoded."""

    usable = True
    asked = answered = failed = expired = staticmethod(_ignore)

    def __init__(self, write: WriteBatch) -> None:
        self.connection, self._write = self, write

    def write_batch(
        self,
        commands: Sequence[bytes],
        timeout_ms: int,
        with_index: bool = False,
        session: SessionCall | None = None,
    ) -> Deferred[Results]:
        if session is None or with_index:
            raise NotImplementedError
        return self._write(list(commands), session, timeout_ms / 1000).addCallback(_results)

    def read_batch(
        self, queries: Sequence[bytes], timeout_ms: int, terms: ReadTerms = PLAIN_TERMS
    ) -> Deferred[Results]:
        raise NotImplementedError


def _results(outcomes: list[Outcome]) -> Results:
    return Results([error_of(each) if each[0] else each[1] for each in outcomes])
