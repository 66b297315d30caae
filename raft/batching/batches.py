"""A client's batches of requests, each of which is one AMP box, and the delivery of results."""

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
"""The size limit of a batch. A single larger command forms a batch of its own."""

FULL_BYTES: Final = 16 << 10
FULL_REQUESTS: Final = 350
"""A batch with this many requests and `FULL_BYTES` is sent before the turn ends.

The node then works on it while the client fills the next one, which keeps both cores of a small
host busy. Larger requests do not benefit, because their turn is short enough and a box costs as
much as several of them. They are sent early only when they fill a whole box.
"""

REQUEST_BYTES: Final = 64
"""The overhead that is charged for each request, which bounds the number of small ones."""

Request = Deferred[Any] | Slot
"""The object that receives the outcome of one command or query."""


@value
class AnswerOptions:
    """The non-default options of a batch's requests. A batch without any has None instead.

    With options, the node is asked for the log index that its answer belongs to.

    Attributes:
        terms: the consistency that reads require.
        indexed: whether each result must be an `Indexed`.
    """

    terms: ReadTerms | None = None
    indexed: bool = False


class BatchConnection(Protocol):
    """Sends batches to the leader; see `ClientConnection`."""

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
    """A client's connection to a node, or an embedded node's own route to the leader.

    A queue reports the fate of each batch to its link, so that a client can detect a silent node.
    `now` is a time on the clock of the queue's owner.
    """

    @property
    def connection(self) -> BatchConnection:
        """The connection through which the batches are sent."""

    @property
    def usable(self) -> bool:
        """Whether the link is open, so that batches may be sent over it.

        This does not take the queue's congestion window into account.
        """

    def asked(self, now: float) -> None:
        """Count a batch that is about to be sent as unanswered on this link."""

    def answered(self, now: float) -> None:
        """Stop counting a batch as unanswered, because its results have arrived."""

    def failed(self, failure: Failure, now: float) -> None:
        """Stop counting a batch as unanswered, because it has failed as a whole."""

    def expired(self, now: float) -> None:
        """Handle a batch that had no answer at its deadline.

        A client's link closes its connection if the node has been silent for too long.
        """


class BatchQueue(Protocol):
    """The queue that holds a batch. `size_bytes` is the total size of its batches."""

    size_bytes: int
    operation: str
    """The word for a request that changes the state, or "" for reads."""

    @property
    def repeats(self) -> bool:
        """Whether the application may have sent the waiting requests before its restart."""

    def cancelled(self, request: Deferred[Any], unsent: bool) -> None:
        """Deliver the outcome of a request that its caller has cancelled."""

    def expire(self, batch: RequestBatch) -> None:
        """Fail a batch whose deadline has passed."""


class RequestBatch:
    """The requests of one AMP box. `number` increases with each new batch, across all queues.

    Invariant: `requests` and `payloads` correspond item by item until the batch is `done`.

    Attributes:
        ahead_bytes: the size of the queue's unanswered requests when the batch was created.
        request, link, passage: the Deferred of the response, the connection, and the congestion
            window's record. They are set while the batch is in flight.
        error: why the batch was returned for a retry, if it was.
        sequence: in a session, the sequence number of the first command, or 0 before it has one.
        in_doubt: whether an earlier attempt may have been appended.
        rest: the batch that was split off this one, so that cancelling can find its requests.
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
        """Create an empty batch. `deadline` is a time on the owner's clock."""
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
        """Cancel a request: remove it if it is unsent, and otherwise ignore its answer.

        A request that has a sequence number, or may have been sent before a restart, counts as
        sent. The queue decides with which error its Deferred fails.
        """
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
            position = batch.requests.index(request)
            del batch.requests[position]
            freed = len(batch.payloads.pop(position)) + REQUEST_BYTES
            batch.size_bytes -= freed
            batch.queue.size_bytes -= freed
        self.queue.cancelled(request, unsent)
        others = (each for each in reversed(batch.requests) if each is not request)
        if batch.request and not batch.queue.operation and all(each.called for each in others):
            # Later reads would wait behind a large answer that nobody needs.
            batch.request.cancel()

    def split(self, count: int, number: int) -> RequestBatch:
        """Keep the first `count` requests, and return the others as a new batch."""
        rest = RequestBatch(self.queue, number, self.timeout_seconds, self.deadline)
        rest.options = self.options
        rest.error = self.error
        rest.requests = self.requests[count:]
        rest.payloads = self.payloads[count:]
        del self.requests[count:], self.payloads[count:]
        rest.size_bytes = sum(map(len, rest.payloads)) + REQUEST_BYTES * len(rest.payloads)
        self.size_bytes -= rest.size_bytes
        rest.ahead_bytes = self.ahead_bytes + self.size_bytes
        rest.rest = self.rest
        self.rest = rest
        return rest

    def take(self) -> list[Request]:
        """Mark the batch as done, and remove and return its requests.

        Their size is released from the queue. The requests get no outcome here.
        """
        taken = self.requests
        self.requests = []
        self.payloads = []
        self.queue.size_bytes -= self.size_bytes
        self.size_bytes = 0
        self.done = True
        self.request = None
        self.link = None
        return taken

    def keep(self, positions: list[int]) -> None:
        """Keep only the requests at the given positions, and release the size of the others.

        The others get no outcome here.
        """
        before = self.size_bytes
        self.requests = [self.requests[position] for position in positions]
        self.payloads = [self.payloads[position] for position in positions]
        self.size_bytes = sum(map(len, self.payloads)) + REQUEST_BYTES * len(positions)
        self.queue.size_bytes -= before - self.size_bytes


def boxes_of(payloads: list[bytes], limit_bytes: float) -> Iterator[tuple[int, int]]:
    """Yield the ranges [begin, end) of `payloads` that fill one box of `limit_bytes` each.

    A payload that exceeds the limit gets a box of its own.
    """
    before = [0, *accumulate([len(payload) + REQUEST_BYTES for payload in payloads])]
    begin = 0
    while begin < len(payloads):
        end = max(begin + 1, bisect_right(before, before[begin] + limit_bytes) - 1)
        yield begin, end
        begin = end


def answer_all(requests: Iterable[Request], error: BaseException) -> None:
    """Fail each of `requests` that has no outcome yet."""
    for request in requests:
        if not request.called:
            request.errback(Failure(error))


def deliver_all(requests: Iterable[Request], results: Iterable[Any]) -> None:
    """Give each request its result or error."""
    for request, result in zip(requests, results, strict=True):
        # A cancelled request already has its outcome.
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
    """Return `results`, with `OutcomeUnknown` in place of each `Indexed` that has no log index."""
    lost = OutcomeUnknown("the command was written, but the node did not report its index")
    return [lost if isinstance(each, Indexed) and not each.index else each for each in results]


class BatchDeadlines:
    """Calls `expire` with each batch that is not done at its deadline.

    One timer is set to the earliest deadline, and the deadlines are checked when it fires.
    Answering a batch therefore costs nothing here, and a jump of the reactor's clock cannot expire
    a batch early.
    """

    def __init__(
        self, reactor: Any, seconds: Callable[[], float], expire: Callable[[RequestBatch], None]
    ) -> None:
        """Start without any deadline. `seconds` is the clock to which deadlines refer."""
        self._reactor = reactor
        self._seconds = seconds
        self._expire = expire
        self._heap: list[tuple[float, int, RequestBatch]] = []
        self._timer: Any = None
        self._due = 0.0

    def add(self, batch: RequestBatch) -> None:
        """Schedule `batch` to expire at its deadline."""
        heap = self._heap
        while heap and heap[0][2].done:
            heapq.heappop(heap)
        heapq.heappush(heap, (batch.deadline, batch.number, batch))
        if self._timer is None or batch.deadline < self._due:
            self._arm()

    def stop(self) -> None:
        """Forget all batches, and cancel the timer."""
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
        # The callback of an expired request may have armed the timer, or closed the client.
        if heap and self._timer is None:
            self._arm()
