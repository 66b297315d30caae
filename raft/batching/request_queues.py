"""The client's queues, which collect requests into batches, and send, retry or expire them.

A *batch* is sent as one AMP box, so that many requests share the cost of a message. It holds the
requests of one reactor turn that have the same timeout, up to a size limit. A batch is first
*waiting*, then *sent*. It is then either answered, or *returned* to the queue for a retry.

These queues never retry a request that may have had an effect, so they always may retry a read.
Writes must also keep their order. So a returned batch of writes waits for the answers to all later
batches. It is resent if those were all refused too, and fails if one of them may have reached the
log. Writes in a session can always be retried, and have their own queue in
`raft.batching.session_writes`.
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
    deliver_all,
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

LONGEST_SECONDS: Final = 86_400
"""The longest timeout that a node accepts with a request."""
FRESH_SHARE: Final = 0.5
"""A request with this share of its timeout left is always sent, even if answers are slow."""


@frozen
class Hooks:
    """The callbacks from a queue to its owner, which is a client or a node.

    `RaftClient._hooks` and `WriteOnce` set them.

    Attributes:
        begin: creates a batch with a timeout in seconds, and arranges for `send` to be called.
        refused: called with the error and the connection (`BatchLink`) of each returned batch. The
            owner calls `send` when the batch may be resent.
        delivered: called when a node has answered a batch, in whole or in part.
        wake: requests a call of `send` at the end of this turn.
        filled: called with a queue whose open batch is large enough to send. The owner may then
            call `send_full`.
        seconds: the owner's clock.
        last_error: returns why there is no leader, if the owner knows.
        seen: called with the log index of each answer that has one.
        split: keeps the given number of requests in a batch, and returns the others as a new batch.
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
    """A queue of one kind of requests. `limit_bytes` bounds the size of the unanswered requests.

    An empty queue accepts a request of any size. Below the limit, a request is still refused if it
    could not be answered within its timeout; see `raft.transport.overload`.

    Invariant: an unanswered batch is in one of `waiting`, `sent` and `returned`, and counts towards
    `size_bytes`. `open` is the batch that new requests join, and is never a batch that was sent.
    """

    answer_share = ANSWER_SHARE
    """The share of the remaining time that the node is given as its timeout."""

    operation = ""
    """What a `Timeout` calls these requests. It is empty for requests that change nothing."""

    def __init__(self, limit_bytes: int, hooks: Hooks) -> None:
        """Create an empty queue."""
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
        """Queue an encoded request, and return its Deferred. This is the hot path.

        The Deferred fails at once if the queue is closed, full, or too slow for this timeout.
        """
        size = len(payload) + REQUEST_BYTES
        if self.size_bytes + size > self.limit_bytes and self.size_bytes:
            return fail(Overloaded(f"{self.size_bytes} bytes of requests have no answer yet"))
        batch = self.open
        if (
            batch is None
            or batch.done
            or batch.size_bytes + size > BOX_BYTES
            # Over a slow link, a larger box could time out as a whole without any answer.
            or batch.size_bytes + size > self.window.limit_bytes
            or batch.timeout_seconds != timeout_seconds
            or (batch.options is not options and batch.options != options)
        ):
            refusal = self.closed or self.admission.refusal(self.size_bytes, timeout_seconds)
            if refusal is not None:
                return fail(refusal)
            batch = self.open = self._hooks.begin(self, timeout_seconds)
            batch.options = options
            batch.ahead_bytes = self.size_bytes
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
        """Queue a chunk of `write_many`, which has its own flow control and no size limit.

        Each of `requests` gets the outcome of the payload at the same position. They all fail at
        once if the queue is closed.
        """
        if self.closed is not None:
            answer_all(requests, self.closed)
            return
        self.open = None
        for begin, end in boxes_of(payloads, min(BOX_BYTES, self.window.limit_bytes)):
            batch = self._hooks.begin(self, timeout_seconds)
            batch.options = options
            batch.ahead_bytes = self.size_bytes
            batch.requests = list(requests[begin:end])
            batch.payloads = payloads[begin:end]
            batch.size_bytes = sum(map(len, batch.payloads)) + REQUEST_BYTES * (end - begin)
            self.size_bytes += batch.size_bytes
            self.waiting.append(batch)
        self._hooks.filled(self)

    @property
    def wanted(self) -> bool:
        """Whether a connection is needed, because a request is waiting to be sent or resent."""
        return bool(self.returned) or any(batch.requests for batch in self.waiting)

    @property
    def repeats(self) -> bool:
        """Whether the application may have sent the waiting requests before its restart."""
        return False

    @property
    def has_waiting(self) -> bool:
        """Whether a batch is waiting to be sent."""
        return bool(self.waiting)

    def send(self, link: BatchLink) -> None:
        """Send the waiting batches, as far as `link`, the window and their order allow."""
        self._settle()
        while self.waiting and link.usable and not (self.returned or self.window.is_full):
            self.send_next(link)

    def send_full(self, link: BatchLink) -> bool:
        """Send waiting batches before the turn ends, and return whether any was sent.

        This runs within a caller's own request, so it must not fire any request's Deferred.
        """
        sent = False
        while self.waiting and link.usable and not (self.returned or self.window.is_full):
            batch, now = self.waiting[0], self._seconds()
            if batch.done or self._is_too_late(batch, now) or not self._may_pass(batch, link):
                break
            self.waiting.popleft()
            self._put(link, batch, now)
            self.open = None
            sent = True
        return sent

    def _may_pass(self, batch: RequestBatch, link: BatchLink) -> bool:
        """Return whether a waiting batch may be sent as it is, without being split or held back."""
        return bool(batch.requests)

    def send_next(self, link: BatchLink) -> bool:
        """Dequeue the first waiting batch, and return whether it was sent.

        A batch that is already done is dropped, and one with too little time left fails with a
        timeout.
        """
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
        """Return whether an unsent batch has too little time left to be answered.

        The node would still carry out a late request, and so delay the following ones. Over a slow
        link, no request would then be answered in time for as long as the backlog lasts.
        """
        left_seconds = batch.deadline - now
        if left_seconds >= FRESH_SHARE * batch.timeout_seconds:
            return False
        return left_seconds <= self.window.answer_seconds

    def _put(self, link: BatchLink, batch: RequestBatch, now: float) -> None:
        """Send `batch`, whose deadline has not passed, over `link`."""
        if batch is self.open:
            # A callback has opened it during this `send`. A request that joined it now would be
            # acknowledged without having been sent.
            self.open = None
        seconds = min((batch.deadline - now) * self.answer_share, LONGEST_SECONDS)
        milliseconds = int(seconds * 1000) if seconds > 0.001 else 1
        self.sent[batch.number] = batch
        batch.passage = self.window.sent(batch.size_bytes, now)
        link.asked(now)
        batch.link = link
        request = batch.request = self._ask(link, batch, milliseconds)
        request.addCallbacks(self._answered, self._failed, (batch, link), {}, (batch, link), {})

    def expire(self, batch: RequestBatch) -> None:
        """Fail a batch whose deadline has passed, without retrying it."""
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
        """Fail all pending and future requests with `error`.

        Writes that may have been sent fail with `OutcomeUnknown` instead.
        """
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
        """Do nothing, so that a cancelled request fails with `CancelledError`.

        Subclasses may fail it with another error.
        """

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
            again = [
                position for position, result in enumerate(results) if isinstance(result, RaftError)
            ]
            if again:
                for position in again:
                    self._name_timeout(results[position], batch)
                again = self._repeatable(results, again)
            answered = self._taken(batch, results, again) if len(again) < len(results) else ([], [])
            if again:
                self._return(batch, results[again[0]], link)
            # Fire these last: a callback may issue requests, which must not overtake a returned
            # batch.
            deliver_all(*answered)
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
        """Remove the finally answered requests from `batch`, and return them and their results.

        The requests at the positions `again` stay in the batch, to be retried.
        """
        self._finished(batch)
        self._learn(batch)
        self._hooks.delivered()
        requests = batch.requests
        results = self._stated(batch.options, answer) if batch.options is not None else answer
        if again:
            kept = set(again)
            batch.keep(again)
            requests = [each for position, each in enumerate(requests) if position not in kept]
            results = [each for position, each in enumerate(results) if position not in kept]
        else:
            batch.take()
        return requests, results

    def _learn(self, batch: RequestBatch) -> None:
        """Give admission control the latency of an answered batch and the bytes ahead of it."""
        admission, now = self.admission, self._seconds()
        admission.progressed(now)
        if batch.error is None:
            begun = batch.deadline - batch.timeout_seconds
            admission.learn(batch.ahead_bytes + batch.size_bytes, begun, now)

    def _stated(self, options: AnswerOptions, answer: Results) -> list[Any]:
        """Record the log index that came with `answer`, and return its results.

        If `options.indexed` is set, each result that is not an error is wrapped in an `Indexed`.
        """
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
        batch.request = None
        batch.link = None
        # All were cancelled after they were sent.
        batch.keep([position for position, each in enumerate(batch.requests) if not each.called])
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
            error = Timeout(
                False,
                (
                    "the request was not sent, because answers take longer than the time that it "
                    "had left"
                ),
            )
        elif self.sent or self.returned:
            error = Timeout(False, "earlier requests have no answer yet")
        else:
            error = Timeout(False, "no leader has answered the client yet")
        return error.after(batch.timeout_seconds, self.operation)

    def _name_timeout(self, error: object, batch: RequestBatch) -> None:
        """Make a node's `Timeout` state the caller's timeout instead of the node's."""
        if isinstance(error, Timeout):
            error.after(batch.timeout_seconds, self.operation)

    def _released(self) -> None:
        """Schedule a `send` if batches are waiting, now that one has left the window.

        If any batch must be retried, this waits until nothing is in flight.
        """
        if not self.sent if self.returned else self.waiting:
            self._hooks.wake()

    def _settle(self) -> None:
        """Move the batches that must be retried to the front of the queue, in their order."""
        if self.returned:
            for number in sorted(self.returned, reverse=True):
                self.waiting.appendleft(self.returned.pop(number))

    # The differences between reads and writes.

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        raise NotImplementedError

    def _may_repeat(self, error: RaftError) -> bool:
        raise NotImplementedError

    def _repeatable(self, results: list[Result], failed: list[int]) -> list[int]:
        """Return those positions in `failed` whose requests may be retried."""
        raise NotImplementedError

    def _finished(self, batch: RequestBatch) -> None:
        """Do nothing. Subclasses record here that `batch` was answered or may have taken effect."""

    def _cut_off(self, error: RaftError) -> RaftError:
        """Return the error for a request that is in flight when the client is closed."""
        raise NotImplementedError


class ReadQueue(RequestQueue):
    """A queue of queries, which need no order and are retried until their deadline."""

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        if batch.options is None:
            return link.connection.read_batch(batch.payloads, timeout_ms)
        terms = batch.options.terms or PLAIN_TERMS
        return link.connection.read_batch(batch.payloads, timeout_ms, terms)

    def _may_repeat(self, error: RaftError) -> bool:
        return isinstance(error, NotApplied | OutcomeUnknown | NodeFailed)

    def _repeatable(self, results: list[Result], failed: list[int]) -> list[int]:
        return [position for position in failed if self._may_repeat(results[position])]

    def _cut_off(self, error: RaftError) -> RaftError:
        return error


class WriteQueue(RequestQueue):
    """An ordered queue of commands, which are retried only if definitely not applied."""

    operation = "write"
    newest_finished = -1
    """The highest number of a batch that may be in the log."""

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        if batch.options is None:
            return link.connection.write_batch(batch.payloads, timeout_ms)
        return link.connection.write_batch(batch.payloads, timeout_ms, True)

    def cancelled(self, request: Deferred[Any], unsent: bool) -> None:
        """Fail a cancelled write: `NotAppended` if it was unsent, else `OutcomeUnknown`."""
        request.errback(cancellation(unsent))

    def _stated(self, options: AnswerOptions, answer: Results) -> list[Any]:
        return with_indexes(super()._stated(options, answer))

    def _may_repeat(self, error: RaftError) -> bool:
        return isinstance(error, NotApplied)

    def _repeatable(self, results: list[Result], failed: list[int]) -> list[int]:
        # Retry only the trailing failures, because a command cannot be inserted before one that may
        # be in the log.
        positions: list[int] = []
        expected = len(results) - 1
        for position in reversed(failed):
            if position != expected or not self._may_repeat(results[position]):
                break
            positions.append(position)
            expected -= 1
        positions.reverse()
        return positions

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
