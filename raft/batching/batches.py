"""Batches: the requests of one turn, which leave as one box, and their outcomes."""

from __future__ import annotations

import heapq
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.batching.slots import Slot
from raft.batching.window import Passage
from raft.core.values import value
from raft.errors import NotAppended, OutcomeUnknown, RaftError
from raft.interfaces import Indexed, ReadTerms
from raft.numbering import SessionCall
from raft.transport.client.boxes import Results

BOX_BYTES: Final = 256 << 10
"""A batch is closed above this; a single larger command still makes a batch of its own."""

FULL_BYTES: Final = 16 << 10
FULL_REQUESTS: Final = 350
"""A box with this number of bytes, in `FULL_REQUESTS` requests, leaves before the turn ends.

The node works on it while the next one is filled, and both cores of a small machine are busy.
Larger requests need no such start: the turn is short enough, and a box costs as much as several of
them. Only one that fills a box by itself does not wait for others.
"""

REQUEST_BYTES: Final = 64
"""The weight of a request besides its bytes: it bounds the number of small ones as well."""

Request = Deferred[Any] | Slot
"""Takes the outcome of one command or query."""


@value
class AnswerOptions:
    """The options of requests beside their results; without any it is None.

    With options the node is asked for the state that its answer belongs to.

    Attributes:
        terms: of reads, the demands on the state.
        indexed: whether each result must be an `Indexed`.
    """

    terms: ReadTerms | None = None
    indexed: bool = False


class BatchConnection(Protocol):
    """Takes batches to the leader; see `ClientConnection`."""

    def write_batch(
        self,
        commands: Sequence[bytes],
        timeout_ms: int,
        with_index: bool = False,
        session: SessionCall | None = None,
    ) -> Deferred[Results]:
        """Write encoded commands; fires with a result or a `RaftError` for each."""

    def read_batch(
        self, queries: Sequence[bytes], timeout_ms: int, terms: ReadTerms = ...
    ) -> Deferred[Results]:
        """Answer encoded queries; fires with a result or a `RaftError` for each."""


class BatchLink(Protocol):
    """A client's connection to a node, or a node's own way to the leader."""

    @property
    def connection(self) -> BatchConnection:
        """What the batches are sent through."""

    @property
    def usable(self) -> bool:
        """Whether a batch can be sent now."""

    def asked(self, now: float) -> None:
        """Note that a batch was sent."""

    def answered(self, now: float) -> None:
        """Note that a batch was answered."""

    def failed(self, failure: Failure, now: float) -> None:
        """Note that a batch has failed as a whole."""

    def expired(self, now: float) -> None:
        """Note that a batch had no answer at its deadline."""


class BatchQueue(Protocol):
    """The queue that a batch waits in; `size_bytes` is that of all its batches."""

    size_bytes: int

    @property
    def repeats(self) -> bool:
        """Whether a box may be sent again."""

    def cancelled(self, request: Deferred[Any], unsent: bool) -> None:
        """Tell a caller the outcome of a request that it has cancelled."""

    def expire(self, batch: RequestBatch) -> None:
        """End a batch whose deadline has passed."""


class RequestBatch:
    """The requests of one box; `number` grows in the order of issue, over all queues.

    Invariant: `requests` and `payloads` belong together, item by item, until `done`.

    Attributes:
        ahead_bytes: the requests without an answer when it was begun.
        question, link, passage: set while it is sent.
        error: the reason for its return, if it was returned.
        sequence: within a session, the number of the first command; 0 before it has one.
        in_doubt: whether a copy that was sent earlier may have been appended.
        rest: the requests that were split off, so that cancelling finds them.
    """

    __slots__ = (
        "ahead_bytes",
        "deadline",
        "done",
        "error",
        "in_doubt",
        "link",
        "number",
        "options",
        "passage",
        "payloads",
        "queue",
        "request",
        "requests",
        "rest",
        "sequence",
        "size_bytes",
        "timeout_seconds",
    )

    def __init__(
        self, queue: BatchQueue, number: int, timeout_seconds: float, deadline: float
    ) -> None:
        """Start empty; `deadline` is in the client's seconds."""
        self.queue = queue
        self.number = number
        self.timeout_seconds = timeout_seconds
        self.deadline = deadline
        self.ahead_bytes = 0
        self.options: AnswerOptions | None = None
        self.requests: list[Request] = []
        self.payloads: list[bytes] = []
        self.size_bytes = 0
        self.done = False
        self.request: Deferred[Results] | None = None
        self.link: BatchLink | None = None
        self.passage: Passage = (0, 0, 0.0)
        self.error: RaftError | None = None
        self.sequence = 0
        self.in_doubt = False
        self.rest: RequestBatch | None = None

    def cancel(self, request: Deferred[Any]) -> None:
        """Drop a request that is not sent; the answer to a sent one is ignored."""
        batch = self
        # Deferreds compare by identity.
        while batch.rest is not None and request not in batch.requests:
            batch = batch.rest
        unsent = (
            batch.request is None
            and not batch.sequence
            and not batch.queue.repeats
            and request in batch.requests
        )
        if unsent:
            place = batch.requests.index(request)
            del batch.requests[place]
            freed = len(batch.payloads.pop(place)) + REQUEST_BYTES
            batch.size_bytes -= freed
            batch.queue.size_bytes -= freed
        self.queue.cancelled(request, unsent)

    def split(self, count: int, number: int) -> RequestBatch:
        """Keep the first `count` requests; return a batch of the others."""
        rest = RequestBatch(self.queue, number, self.timeout_seconds, self.deadline)
        rest.options, rest.error = self.options, self.error
        rest.requests, rest.payloads = self.requests[count:], self.payloads[count:]
        del self.requests[count:], self.payloads[count:]
        rest.size_bytes = sum(map(len, rest.payloads)) + REQUEST_BYTES * len(rest.payloads)
        self.size_bytes -= rest.size_bytes
        rest.ahead_bytes = self.ahead_bytes + self.size_bytes
        rest.rest, self.rest = self.rest, rest
        return rest

    def take(self) -> list[Request]:
        """Return the requests and forget them, with their payloads."""
        taken, self.requests, self.payloads = self.requests, [], []
        self.queue.size_bytes -= self.size_bytes
        self.size_bytes = 0
        self.done = True
        self.request = self.link = None
        return taken

    def keep(self, places: list[int]) -> None:
        """Keep only the requests at `places`."""
        before = self.size_bytes
        self.requests = [self.requests[place] for place in places]
        self.payloads = [self.payloads[place] for place in places]
        self.size_bytes = sum(map(len, self.payloads)) + REQUEST_BYTES * len(places)
        self.queue.size_bytes -= before - self.size_bytes


def boxes_of(payloads: list[bytes], limit_bytes: float) -> Iterator[tuple[int, int]]:
    """Yield the ranges of `payloads` that fill one box each; a larger payload has its own."""
    before = [0, *accumulate([len(payload) + REQUEST_BYTES for payload in payloads])]
    begin = 0
    while begin < len(payloads):
        end = max(begin + 1, bisect_right(before, before[begin] + limit_bytes) - 1)
        yield begin, end
        begin = end


def answer_all(requests: Iterable[Request], error: BaseException) -> None:
    """Fail those of `requests` that are not cancelled."""
    for request in requests:
        if not request.called:
            request.errback(Failure(error))


def tell_all(requests: Iterable[Request], results: Iterable[Any]) -> None:
    """Give each request its result or error."""
    for request, result in zip(requests, results, strict=True):
        # A caller that cancelled has its outcome already.
        if request.called:
            continue
        if isinstance(result, RaftError):
            request.errback(Failure(result))
        else:
            request.callback(result)


def cancellation(unsent: bool) -> RaftError:
    """Return the outcome of a write that its caller cancelled."""
    if unsent:
        return NotAppended("cancelled before it was sent")
    return OutcomeUnknown("cancelled after it was sent")


def with_indexes(results: list[Any]) -> list[Any]:
    """Return the results of writes; those without an index from the node are unknown."""
    lost = OutcomeUnknown("written, but the node tells no index")
    return [lost if isinstance(each, Indexed) and not each.index else each for each in results]


class BatchDeadlines:
    """Calls `expire` with each batch that is not done at its deadline.

    The timer is set to the earliest deadline and looks again when it fires: answering a
    batch costs nothing here, and a clock that `reactor` reads wrongly only wakes it early.
    """

    def __init__(
        self, reactor: Any, seconds: Callable[[], float], expire: Callable[[RequestBatch], None]
    ) -> None:
        """Start without a deadline; `seconds` is the clock of all of them."""
        self._reactor = reactor
        self._seconds = seconds
        self._expire = expire
        self._heap: list[tuple[float, int, RequestBatch]] = []
        self._timer: Any = None
        self._due = 0.0

    def add(self, batch: RequestBatch) -> None:
        """Watch `batch`."""
        heap = self._heap
        while heap and heap[0][2].done:
            heapq.heappop(heap)
        heapq.heappush(heap, (batch.deadline, batch.number, batch))
        if self._timer is None or batch.deadline < self._due:
            self._arm()

    def stop(self) -> None:
        """Forget all of them."""
        self._heap.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _arm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due = self._heap[0][0]
        wait = max(0.0, self._due - self._seconds())
        self._timer = self._reactor.callLater(wait, self._fired)

    def _fired(self) -> None:
        self._timer = None
        now = self._seconds()
        heap = self._heap
        while heap and (heap[0][2].done or heap[0][0] <= now):
            batch = heapq.heappop(heap)[2]
            if not batch.done:
                self._expire(batch)
        # A callback of an expired request may have armed it, or closed the client.
        if heap and self._timer is None:
            self._arm()
