"""Requests on their way: gathered by turn, sent as boxes, answered, retried or expired.

A *batch* leaves as one box: the requests of one reactor turn with one deadline, up to
a bound in bytes. A *queue* carries batches of one kind: waiting, then sent, then answered; or
returned, if the answer says that they may be tried again. Nothing is kept for a single
request but its Deferred and its bytes: deadlines, cancellers and answers belong to the batch.

The queues here repeat no request that may have been carried out: reads change nothing, and writes
without a session keep their order. A returned batch is sent again only after every later batch has
been answered, and only if none of those may have reached the log: otherwise it would take a later
place than it was given, and its own error is the answer instead. Writes within a session have a
queue of their own, in `raft.batching.session_writes`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import frozen
from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure

from raft.batching.batches import (
    BOX_BYTES,
    FULL_BYTES,
    FULL_REQUESTS,
    REQUEST_BYTES,
    AnswerOptions,
    BatchLink,
    Request,
    RequestBatch,
    answer_all,
    boxes_of,
    cancellation,
    tell_all,
    with_indexes,
)
from raft.batching.window import Window
from raft.errors import (
    NodeFailed,
    NotAppended,
    NotApplied,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    Timeout,
    cause_of,
)
from raft.interfaces import PLAIN_TERMS, Indexed
from raft.transport.arguments import Result
from raft.transport.client.boxes import ANSWER_SHARE, Results
from raft.transport.overload import Admission

FRESH_SHARE: Final = 0.5
"""A request with this share of its time left is always sent, even if others took long."""


@frozen
class Hooks:
    """What a queue needs of its owner, which is a client or a node.

    Attributes:
        begin: makes a batch with a number of seconds to live, and sees to it that `send` is called.
        refused: called with the error and link of each returned batch; `send` is called
            when it may be sent again.
        delivered: called when a node has answered a batch, in whole or in part.
        wake: asks for a `send` at the end of this turn.
        filled: called with a queue whose open batch is worth a box: `send_full` may be called.
        seconds: the client's clock.
        trouble: why there is no leader, if the client knows.
        seen: called with the index of each answer that has one.
        split: keeps the first requests of a batch, as many as given; returns a batch of the others.
    """

    begin: Callable[[RequestQueue, float], RequestBatch]
    refused: Callable[[RaftError, Any], None]
    delivered: Callable[[], None]
    wake: Callable[[], None]
    filled: Callable[[RequestQueue], None]
    seconds: Callable[[], float]
    last_error: Callable[[], RaftError | None]
    seen: Callable[[int], None]
    split: Callable[[RequestBatch, int], RequestBatch]


class RequestQueue:
    """Requests of one kind; `limit_bytes` bounds all without an answer, if there are several.

    Below that limit a request is refused if it could not be answered in its time: see
    `raft.transport.overload`.
    """

    answer_share = ANSWER_SHARE
    """The node's share of the time left."""

    operation = ""
    """The name of a request in a `Timeout`; empty if requests change nothing."""

    def __init__(self, limit_bytes: int, hooks: Hooks) -> None:
        """Start empty."""
        self.limit_bytes = limit_bytes
        self.size_bytes = 0
        self.open: RequestBatch | None = None
        self.waiting: deque[RequestBatch] = deque()
        self.sent: dict[int, RequestBatch] = {}
        self.returned: dict[int, RequestBatch] = {}
        self.closed: RaftError | None = None
        self.admission = Admission()
        self.window = Window()
        self._hooks = hooks
        self._seconds = hooks.seconds

    def add(
        self, payload: bytes, timeout_seconds: float, options: AnswerOptions | None = None
    ) -> Deferred[Any]:
        """Take an encoded request; the hot path."""
        size = len(payload) + REQUEST_BYTES
        if self.size_bytes + size > self.limit_bytes and self.size_bytes:
            return fail(Overloaded(f"{self.size_bytes} bytes of requests have no answer yet"))
        batch = self.open
        if (
            batch is None
            or batch.size_bytes + size > BOX_BYTES
            # Over a slow link all of a larger box would be late, and none of it answered.
            or batch.size_bytes + size > self.window.limit_bytes
            or batch.timeout_seconds != timeout_seconds
            or (batch.options is not options and batch.options != options)
        ):
            refusal = self.closed or self.admission.refusal(self.size_bytes, timeout_seconds)
            if refusal is not None:
                return fail(refusal)
            batch = self.open = self._hooks.begin(self, timeout_seconds)
            batch.options, batch.ahead_bytes = options, self.size_bytes
            self.waiting.append(batch)
        request: Deferred[Any] = Deferred(batch.cancel)
        batch.requests.append(request)
        batch.payloads.append(payload)
        batch.size_bytes += size
        self.size_bytes += size
        if batch.size_bytes >= FULL_BYTES and (
            len(batch.requests) >= FULL_REQUESTS or batch.size_bytes >= BOX_BYTES
        ):
            self._hooks.filled(self)
        return request

    def add_many(
        self,
        payloads: list[bytes],
        requests: Sequence[Request],
        timeout_seconds: float,
        options: AnswerOptions | None,
    ) -> None:
        """Take a chunk of `write_many`. It limits itself, so it is never refused as too much."""
        if self.closed is not None:
            answer_all(requests, self.closed)
            return
        self.open = None
        for begin, end in boxes_of(payloads, min(BOX_BYTES, self.window.limit_bytes)):
            batch = self._hooks.begin(self, timeout_seconds)
            batch.options, batch.ahead_bytes = options, self.size_bytes
            batch.requests, batch.payloads = list(requests[begin:end]), payloads[begin:end]
            batch.size_bytes = sum(map(len, batch.payloads)) + REQUEST_BYTES * (end - begin)
            self.size_bytes += batch.size_bytes
            self.waiting.append(batch)
        self._hooks.filled(self)

    @property
    def wanted(self) -> bool:
        """Whether a request waits for a connection."""
        return bool(self.returned) or any(batch.requests for batch in self.waiting)

    @property
    def repeats(self) -> bool:
        """Whether the application may have sent the waiting requests before its restart."""
        return False

    @property
    def has_waiting(self) -> bool:
        """Whether a batch waits."""
        return bool(self.waiting)

    def send(self, link: BatchLink) -> None:
        """Send the waiting batches, if `link` is usable and order allows."""
        self._settle()
        while self.waiting and link.usable and not (self.returned or self.window.is_full):
            self.send_next(link)

    def send_full(self, link: BatchLink) -> bool:
        """Send the waiting batches before the turn ends, if the order allows; tell if any was sent.

        A caller's own request leads here, so no request may be ended.
        """
        sent = False
        while self.waiting and link.usable and not (self.returned or self.window.is_full):
            batch, now = self.waiting[0], self._seconds()
            if batch.done or self._is_too_late(batch, now) or not self._may_pass(batch, link):
                break
            self.waiting.popleft()
            self._put(link, batch, now)
            self.open, sent = None, True
        return sent

    def _may_pass(self, batch: RequestBatch, link: BatchLink) -> bool:
        """Tell whether a waiting batch may be sent as it is."""
        return bool(batch.requests)

    def send_next(self, link: BatchLink) -> bool:
        """Send the first waiting batch, unless it is over; tell whether it was sent."""
        batch = self.waiting.popleft()
        now = self._seconds()
        if batch.done or not batch.requests:
            batch.take()
        elif self._is_too_late(batch, now):
            self._time_out(batch, sent=False)
        else:
            self._put(link, batch, now)
            return True
        return False

    def _is_too_late(self, batch: RequestBatch, now: float) -> bool:
        """Tell whether a batch that was never sent has no time left for an answer.

        A late request is carried out all the same, and takes the time of later ones: over a slow
        link no request would be answered while there are more of them.
        """
        left_seconds = batch.deadline - now
        if left_seconds >= FRESH_SHARE * batch.timeout_seconds:
            return False
        return left_seconds <= self.window.answer_seconds

    def _put(self, link: BatchLink, batch: RequestBatch, now: float) -> None:
        """Send `batch`, whose deadline has not passed, over `link`."""
        milliseconds = max(1, int((batch.deadline - now) * 1000 * self.answer_share))
        self.sent[batch.number] = batch
        batch.passage = self.window.sent(batch.size_bytes, now)
        link.asked(now)
        batch.link = link
        request = batch.request = self._ask(link, batch, milliseconds)
        request.addCallbacks(self._answered, self._failed, (batch, link), {}, (batch, link), {})

    def expire(self, batch: RequestBatch) -> None:
        """End a batch whose deadline has passed; a sent one gets no second chance."""
        request, link = batch.request, batch.link
        if self.sent.pop(batch.number, None) is not None:
            self.window.expired(batch.passage, self._seconds())
        self.returned.pop(batch.number, None)
        if batch is self.open:
            self.open = None
        self._time_out(batch, sent=request is not None or batch.in_doubt)
        if request is not None:
            request.cancel()
        if link is not None:
            link.expired(self._seconds())
        while self.waiting and self.waiting[0].done:
            self.waiting.popleft()
        self._released()

    def close(self, error: RaftError) -> None:
        """Refuse new requests, and end all others."""
        self.closed = error
        self.open = None
        batches = [*self.sent.values(), *self.returned.values(), *self.waiting]
        self.sent.clear()
        self.returned.clear()
        self.waiting.clear()
        for batch in batches:
            request = batch.request
            sent = request is not None or batch.in_doubt or self.repeats
            requests = batch.take()
            if request is not None:
                request.cancel()
            answer_all(requests, self._cut_off(error) if sent else error)

    def cancelled(self, request: Deferred[Any], unsent: bool) -> None:
        """Give a request that its caller cancelled its outcome; by default CancelledError."""

    def _answered(self, results: Results, batch: RequestBatch, link: BatchLink) -> None:
        now = self._seconds()
        link.answered(now)
        if batch.done:
            return
        self._arrived(batch, results, now)
        if len(results) != len(batch.requests):
            count = f"{len(results)} results for {len(batch.requests)} requests"
            self._end(batch, OutcomeUnknown(f"the node answered {count}"))
        else:
            again = [place for place, result in enumerate(results) if isinstance(result, RaftError)]
            if again:
                for place in again:
                    self._name_timeout(results[place], batch)
                again = self._repeatable(results, again)
            told = self._taken(batch, results, again) if len(again) < len(results) else ([], [])
            if again:
                self._return(batch, results[again[0]], link)
            # A caller may issue more at its answer, and that must not pass a returned batch.
            tell_all(*told)
        self._released()

    def _arrived(self, batch: RequestBatch, results: Results, now: float) -> None:
        del self.sent[batch.number]
        # If one request is refused, so are all after it.
        if results and isinstance(results[-1], Overloaded):
            self.window.refused(batch.passage)
        else:
            self.window.ended(batch.passage, now)

    def _came_back(self, batch: RequestBatch, error: BaseException) -> None:
        del self.sent[batch.number]
        if isinstance(error, Overloaded):
            self.window.refused(batch.passage)
        else:
            self.window.left(batch.passage)

    def _taken(
        self, batch: RequestBatch, answer: Results, again: list[int]
    ) -> tuple[list[Request], list[Any]]:
        """Return (requests, results) of all but the places `again`, which stay in the batch."""
        self._finished(batch)
        self._learn(batch)
        self._hooks.delivered()
        requests = batch.requests
        results = self._stated(batch.options, answer) if batch.options is not None else answer
        if again:
            kept = set(again)
            batch.keep(again)
            requests = [each for place, each in enumerate(requests) if place not in kept]
            results = [each for place, each in enumerate(results) if place not in kept]
        else:
            batch.take()
        return requests, results

    def _learn(self, batch: RequestBatch) -> None:
        """Note the time that an answered batch has waited, and the bytes before it."""
        admission, now = self.admission, self._seconds()
        admission.progressed(now)
        if batch.error is None:
            begun = batch.deadline - batch.timeout_seconds
            admission.learn(batch.ahead_bytes + batch.size_bytes, begun, now)

    def _stated(self, options: AnswerOptions, answer: Results) -> list[Any]:
        """Return the results in the form that the options ask for."""
        index = answer.last_index
        self._hooks.seen(index)
        if not options.indexed:
            return answer
        return [
            each if isinstance(each, RaftError) else Indexed(each, index, answer.age_seconds)
            for each in answer
        ]

    def _failed(self, failure: Failure, batch: RequestBatch, link: BatchLink) -> None:
        error: BaseException = failure.value  # type: ignore[assignment]
        link.failed(failure, self._seconds())
        if batch.done:
            return
        self._came_back(batch, error)
        self._name_timeout(error, batch)
        if isinstance(error, RaftError) and self._may_repeat(error):
            self._return(batch, error, link)
        else:
            self._end(batch, error)
        self._released()

    def _return(self, batch: RequestBatch, error: RaftError, link: BatchLink) -> None:
        batch.request = batch.link = None
        # All were cancelled after they were sent.
        batch.keep([place for place, each in enumerate(batch.requests) if not each.called])
        if self.closed:
            answer_all(batch.take(), error)
            return
        batch.error = error
        self.returned[batch.number] = batch
        self._hooks.refused(error, link)

    def _end(self, batch: RequestBatch, error: BaseException) -> None:
        if not (isinstance(error, Timeout) and not error.appended):
            self._finished(batch)
        answer_all(batch.take(), error)

    def _time_out(self, batch: RequestBatch, sent: bool) -> None:
        if sent:
            self._finished(batch)
        error = self._too_late_for(batch, sent)
        answer_all(batch.take(), error)

    def _too_late_for(self, batch: RequestBatch, sent: bool) -> Timeout:
        cause = batch.error if sent else batch.error or self._hooks.last_error()
        appended = sent and bool(self.operation)
        if cause is not None:
            error = Timeout.because(cause, appended)
        elif sent:
            error = Timeout(appended, "the node did not answer")
        elif self._seconds() < batch.deadline:
            error = Timeout(False, "answers take longer than the time that was left to send it")
        elif self.sent or self.returned:
            error = Timeout(False, "earlier requests have no answer yet")
        else:
            error = Timeout(False, "no leader has answered the client yet")
        return error.after(batch.timeout_seconds, self.operation)

    def _name_timeout(self, error: object, batch: RequestBatch) -> None:
        """Let a node's `Timeout` name the caller's timeout."""
        if isinstance(error, Timeout):
            error.after(batch.timeout_seconds, self.operation)

    def _released(self) -> None:
        """Go on once there is room, and no sent batch that a returned one must wait for."""
        if not self.sent if self.returned else self.waiting:
            self._hooks.wake()

    def _settle(self) -> None:
        """Put returned batches in front of the waiting ones."""
        for number in sorted(self.returned, reverse=True):
            self.waiting.appendleft(self.returned.pop(number))

    # The differences between reads and writes.

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        raise NotImplementedError

    def _may_repeat(self, error: RaftError) -> bool:
        raise NotImplementedError

    def _repeatable(self, results: list[Result], failed: list[int]) -> list[int]:
        """Return those places of `failed` that may be tried again."""
        raise NotImplementedError

    def _finished(self, batch: RequestBatch) -> None:
        """Note that a batch may have had its effect."""

    def _cut_off(self, error: RaftError) -> RaftError:
        """Return the outcome of a sent request when the client is closed."""
        raise NotImplementedError


class ReadQueue(RequestQueue):
    """Queries: in any order, and repeated while there is time."""

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        if batch.options is None:
            return link.connection.read_batch(batch.payloads, timeout_ms)
        terms = batch.options.terms or PLAIN_TERMS
        return link.connection.read_batch(batch.payloads, timeout_ms, terms)

    def _may_repeat(self, error: RaftError) -> bool:
        return isinstance(error, NotApplied | OutcomeUnknown | NodeFailed)

    def _repeatable(self, results: list[Result], failed: list[int]) -> list[int]:
        return [place for place in failed if self._may_repeat(results[place])]

    def _cut_off(self, error: RaftError) -> RaftError:
        return error


class WriteQueue(RequestQueue):
    """Commands: in the order of issue, and repeated only while they are definitely not applied."""

    operation = "write"
    newest_finished = -1
    """The greatest number of a batch that may stand in the log."""

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        if batch.options is None:
            return link.connection.write_batch(batch.payloads, timeout_ms)
        return link.connection.write_batch(batch.payloads, timeout_ms, True)

    def cancelled(self, request: Deferred[Any], unsent: bool) -> None:
        """End it: definitely not applied before it was sent, and unknown afterwards."""
        request.errback(cancellation(unsent))

    def _stated(self, options: AnswerOptions, answer: Results) -> list[Any]:
        return with_indexes(super()._stated(options, answer))

    def _may_repeat(self, error: RaftError) -> bool:
        return isinstance(error, NotApplied)

    def _repeatable(self, results: list[Result], failed: list[int]) -> list[int]:
        # Only the last ones: a command has no place left before one that may stand in the log.
        places: list[int] = []
        expected = len(results) - 1
        for place in reversed(failed):
            if place != expected or not self._may_repeat(results[place]):
                break
            places.append(place)
            expected -= 1
        places.reverse()
        return places

    def _finished(self, batch: RequestBatch) -> None:
        self.newest_finished = max(self.newest_finished, batch.number)

    def _cut_off(self, error: RaftError) -> RaftError:
        return OutcomeUnknown(cause_of(error))

    def _settle(self) -> None:
        if self.sent:
            return
        for number in [number for number in self.returned if number < self.newest_finished]:
            batch = self.returned.pop(number)
            answer_all(batch.take(), batch.error or NotAppended())
        super()._settle()
