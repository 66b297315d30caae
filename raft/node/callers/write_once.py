"""Exactly-once writes of an application that embeds a node.

They go within a session of this node, which the first one opens. The calls of one turn get
consecutive numbers and are sent as batches, to this node's log or to the leader. What has no answer
is sent again with the same number, the lowest first.
"""

from __future__ import annotations

import math
import secrets
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from heapq import heappop, heappush
from itertools import count
from operator import attrgetter
from typing import Any, Final, TypeVar

from attrs import Factory, define
from twisted.internet.defer import CancelledError, Deferred, fail

from raft.batching.iterators import BulkWrite, Wait
from raft.batching.pipeline import Pipeline
from raft.batching.slots import Slot, Slots
from raft.codec import Codec
from raft.errors import (
    NotAppended,
    NotLeader,
    OutcomeUnknown,
    RaftError,
    SessionExpired,
    Timeout,
)
from raft.formats.records import NONCE_BYTES
from raft.node.callers.forwarding import Forwarder
from raft.node.callers.local_calls import tell
from raft.node.callers.retries import PAUSE_SECONDS, Retries
from raft.node.callers.session_entries import SessionEntries
from raft.node.context import NodeContext, Serving
from raft.node.requests.answers import Outcome, error_of
from raft.numbering import Numbering, SessionCall
from raft.transport.client.retry_rules import Meaning, final_error, meaning, outcome

LEAST_SECONDS: Final = 0.5
"""A try has half of the time that is left, so that there is a second one; and at least this."""

OPEN_SECONDS: Final = 3.0
"""The time of one try to open a session."""

BATCH_COMMANDS: Final = 256
BATCH_BYTES: Final = 256 << 10
FLIGHT_BYTES: Final = 16 << 20
"""No further command is sent while this many bytes have no answer."""

T = TypeVar("T")

WriteBatch = Callable[[list[bytes], SessionCall, float], Deferred[list[Outcome]]]
"""Writes encoded commands within some seconds, here or through the leader."""


@define(eq=False)
class Call:
    """One command without an answer.

    Attributes:
        order: its position among all calls.
        decodes: whether its caller gets the result as a value, and not encoded.
        numbering: the session in which it has the number `sequence`, once it was sent.
        in_doubt: whether an earlier copy may be in the log.
        trouble: the error of its last try.
    """

    order: int
    payload: bytes
    deadline: float
    timeout_seconds: float
    decodes: bool = True
    numbering: Numbering | None = None
    sequence: int = 0
    is_in_flight: bool = False
    in_doubt: bool = False
    trouble: RaftError | None = None


@define(eq=False)
class WriteOnce:
    """The session of one node's own writes, and what becomes of them."""

    context: NodeContext
    serving: Serving
    forwarder: Forwarder
    sessions: SessionEntries
    codec: Codec
    write_batch: WriteBatch
    retries: Retries = Factory(lambda self: Retries(self.context, self.serving), takes_self=True)
    _calls: dict[Call, Deferred[Any] | Slot] = Factory(dict)
    """All that have no answer. The two queues may hold others, which are passed over."""
    _new: deque[Call] = Factory(deque)
    _again: list[Call] = Factory(list)
    _orders: Iterator[int] = Factory(count)
    _gaps: list[int] = Factory(list)
    _numbered_bytes: int = 0
    _numbering: Numbering | None = None
    _expired: Numbering | None = None
    _trouble: RaftError | None = None
    _next_flush: Any = None
    _hindrance: Deferred[None] | None = None
    """The opening of the session, or the backoff after a failure. Nothing is sent meanwhile."""
    _expiry: Any = None
    _expires_at: float = math.inf
    _forwarded: dict[Deferred[Any], str | None] = Factory(dict)
    """Tries that were passed on, and to which leader."""

    def write(self, command: object, seconds: float) -> Deferred[Any]:
        """See `RaftService.write_once`."""
        try:
            payload = self.codec.encode(command)
        except RaftError as error:
            return fail(error)
        return self.write_encoded(payload, seconds, decodes=True)

    def write_encoded(self, payload: bytes, seconds: float, decodes: bool = False) -> Deferred[Any]:
        """Write a checked command. The result stays encoded, unless the node `decodes` it."""
        call = Call(next(self._orders), payload, self.context.clock() + seconds, seconds, decodes)
        answer: Deferred[Any] = Deferred(partial(self._cancel, call))
        self._calls[call] = answer
        self._new.append(call)
        if call.deadline < self._expires_at:
            self._expire_at(call.deadline)
        if self._next_flush is None:
            self._flush_soon()
        return answer

    def write_many(self, commands: Iterable[object], seconds: float) -> BulkWrite:
        """See `RaftService.write_many`."""
        pipeline = Pipeline(commands, self.codec.encode, self.context.clock, seconds)
        return BulkWrite(pipeline, partial(self.write_chunk, seconds=seconds))

    def write_chunk(self, payloads: list[bytes], seconds: float) -> Wait:
        """Begin to write encoded commands."""
        self.serving.check_thread()
        slots = Slots(self.context.reactor, len(payloads))
        if not self.serving.is_on:
            for slot in slots.each:
                slot.errback(self.serving.refusal())
        elif payloads:
            deadline = self.context.clock() + seconds
            calls = [Call(next(self._orders), payload, deadline, seconds) for payload in payloads]
            self._calls.update(zip(calls, slots.each, strict=True))
            self._new += calls
            if deadline < self._expires_at:
                self._expire_at(deadline)
            self._flush_soon()
        return slots.wait

    def _cancel(self, call: Call, _: object) -> None:
        if call.is_in_flight:
            self._fail(call, OutcomeUnknown("cancelled after it was handed to the log"))
        else:
            self._fail(call, outcome(NotAppended("cancelled"), call.in_doubt))

    def _flush_soon(self) -> None:
        if self._next_flush is None and (self._new or self._again):
            self._next_flush = self.context.reactor.callLater(0, self.flush)

    def flush(self) -> None:
        """Send what can be sent now."""
        if self._next_flush is not None and self._next_flush.active():
            self._next_flush.cancel()
        self._next_flush = None
        if self._hindrance is not None:
            return
        if not self.serving.is_on:
            self._fail_queued(self.serving.refusal())
            return
        again = sorted(filter(self._calls.__contains__, self._again), key=attrgetter("order"))
        if self._awaits_expired(again):
            self._again = [call for call in again if call.numbering is None]
            for batch in list(_batches([call for call in again if call.numbering is not None])):
                Deferred.fromCoroutine(self._try(batch))
            return
        self._new.extendleft(call for call in reversed(again) if call.numbering is None)
        gap, calls, self._again = self._first_gap(), list[Call](), []
        for call in again:
            if call.numbering is not None:
                (self._again if call.sequence > gap else calls).append(call)
        for batch in list(_batches(calls + self._number() if gap == math.inf else calls)):
            Deferred.fromCoroutine(self._try(batch))
        if self._new and self._numbering is None and self._hindrance is None:
            self._hinder(Deferred.fromCoroutine(self._open()))

    def _awaits_expired(self, again: list[Call]) -> bool:
        """Tell whether a call is still open in a session that has expired.

        Until none is, no call gets a number of the next session: it could overtake that one.
        """
        expired = self._expired
        if expired is None:
            return False
        for call in again:
            if not call.in_doubt:
                self._release(call)
        if expired.low_mark == expired.next_sequence:
            self._expired = None
        return self._expired is not None

    def _first_gap(self) -> float:
        """Return the lowest number that was given up while an earlier one has no answer.

        The leader would wait for it, so what follows is held back until the low mark has passed it.
        """
        gaps, numbering = self._gaps, self._numbering
        while gaps and numbering is not None and gaps[0] < numbering.low_mark:
            heappop(gaps)
        return gaps[0] if gaps else math.inf

    def _number(self) -> list[Call]:
        """Give numbers to as many new calls as there is room for."""
        numbering, new, calls = self._numbering, self._new, list[Call]()
        if numbering is None:
            return calls
        room = numbering.room
        while new and len(calls) < room and self._numbered_bytes < FLIGHT_BYTES:
            if (call := new.popleft()) in self._calls:
                call.numbering, call.sequence = numbering, numbering.next_sequence + len(calls)
                self._numbered_bytes += len(call.payload)
                calls.append(call)
        numbering.next(len(calls))
        return calls

    def _hinder(self, hindrance: Deferred[None]) -> None:
        def go_on(_: object) -> None:
            self._hindrance = None
            self._flush_soon()

        self._hindrance = hindrance
        hindrance.addErrback(lambda failure: failure.trap(CancelledError)).addCallback(go_on)

    async def _open(self) -> None:
        """Open a session, for as long as a call waits for it."""
        nonce = secrets.token_bytes(NONCE_BYTES)
        while self._calls and self._numbering is None:
            try:
                seconds = self.serving.seconds_of(OPEN_SECONDS)
                opened = await self.attempt(
                    partial(self.sessions.open, anywhere=True), seconds, nonce
                )
                self._numbering, self._trouble, self._gaps = Numbering(opened), None, []
            except RaftError as error:
                if meaning(error) is Meaning.FINAL or self._is_hopeless(error):
                    self._fail_queued(error if self.serving.is_on else self.serving.refusal())
                    return
                self._trouble = error
                if self._calls:
                    await self.retries.pause(math.inf)

    async def _try(self, batch: list[Call]) -> None:
        """Send consecutive commands once, and answer or queue each of them."""
        first, deadline = batch[0], min(call.deadline for call in batch)
        # A caller who heard of the batch before may have cancelled some of this one.
        if first.numbering is None or not all(map(self._calls.__contains__, batch)):
            self._again += batch
            self._flush_soon()
            return
        session = SessionCall(first.numbering.opened.id, first.sequence, first.numbering.low_mark)
        left = max(0.0, deadline - self.context.clock())
        for call in batch:
            call.is_in_flight = True
        try:
            outcomes = await self.attempt(
                partial(self.write_batch, [call.payload for call in batch], session),
                min(left, max(left / 2, LEAST_SECONDS)),
            )
        except RaftError as error:
            for call in batch:
                self._failed(call, error)
        else:
            for call, result in zip(batch, outcomes, strict=True):
                if result[0]:
                    self._failed(call, error_of(result))
                elif call in self._calls and call.decodes:
                    tell(self.context, self._end(call), result)
                elif call in self._calls:
                    self._end(call).callback(result[1])
        self._flush_soon()

    def _failed(self, call: Call, error: RaftError) -> None:
        """End a call after a failed try, or queue it for the next one."""
        if call not in self._calls:
            return
        call.is_in_flight, final = False, final_error(error, call.in_doubt)
        if isinstance(final, SessionExpired):
            # It was not applied, so it gets a number of the next session.
            if self._numbering is call.numbering:
                self._numbering, self._expired = None, call.numbering
            self._release(call)
            self._again.append(call)
            return
        call.in_doubt, call.trouble = call.in_doubt or meaning(error) is Meaning.DOUBT, error
        if final is not None:
            self._fail(call, final)
        elif self._is_hopeless(error):
            cause = error if self.serving.is_on else self.serving.refusal()
            self._fail(call, outcome(cause, call.in_doubt))
        elif call.deadline - self.context.clock() <= PAUSE_SECONDS:
            self._time_out(call)
        else:
            self._again.append(call)
            if self._hindrance is None:
                self._hinder(self.retries.pause(math.inf))

    def _is_hopeless(self, error: RaftError) -> bool:
        """Tell whether trying again cannot help: the node stopped, or cannot reach any leader."""
        is_unlisted = isinstance(error, NotLeader) and bool(error.leader) and not error.address
        return is_unlisted or not self.serving.is_on

    def _release(self, call: Call) -> None:
        if call.numbering is not None:
            call.numbering.answered(call.sequence)
            self._numbered_bytes -= len(call.payload)
            call.numbering = None

    def _end(self, call: Call) -> Deferred[Any] | Slot:
        """Forget a call, and with the last one all timers; return what takes its outcome."""
        answer = self._calls.pop(call)
        self._release(call)
        call.payload = b""
        if not self._calls:
            self._new.clear()
            self._again = []
            self._expire_at(math.inf)
            if self._next_flush is not None:
                self._next_flush.cancel()
                self._next_flush = None
            if self._hindrance is not None:
                self._hindrance.cancel()
        return answer

    def _fail(self, call: Call, error: BaseException) -> None:
        if call in self._calls:
            if call.numbering is not None and call.numbering is self._numbering:
                heappush(self._gaps, call.sequence)
            answer = self._end(call)
            self._flush_soon()
            answer.errback(error)

    def _fail_queued(self, error: RaftError) -> None:
        for call in [each for each in self._calls if not each.is_in_flight]:
            self._fail(call, outcome(error, call.in_doubt))

    def _time_out(self, call: Call) -> None:
        cause = call.trouble or self._trouble
        why = "earlier writes have no answer" if self._numbering else "there is no session"
        error = Timeout.because(cause, call.in_doubt) if cause else Timeout(call.in_doubt, why)
        self._fail(call, error.after(call.timeout_seconds, "write"))

    def _expire_at(self, deadline: float) -> None:
        if self._expiry is not None and self._expiry.active():
            self._expiry.cancel()
        self._expires_at = deadline
        if deadline < math.inf:
            delay = max(deadline - self.context.clock(), PAUSE_SECONDS / 2)
            self._expiry = self.context.reactor.callLater(delay, self._expire)

    def _expire(self) -> None:
        """End the calls whose time is over. A try ends by itself, and knows more."""
        now = self.context.clock()
        for call in [each for each in self._calls if each.deadline <= now]:
            if not call.is_in_flight:
                self._time_out(call)
        self._expire_at(min((call.deadline for call in self._calls), default=math.inf))

    async def attempt(self, send: Callable[..., Deferred[T]], *arguments: object) -> T:
        """Try once. A try at another node ends as soon as this node knows the next leader."""
        leader = self.context.server.leader_id
        if not self.forwarder.follows:
            return await send(*arguments)
        if self.serving.is_on and not self.forwarder.leader_address:
            raise NotLeader(leader)
        sent = send(*arguments)
        self._forwarded[sent] = leader
        try:
            return await sent
        except CancelledError:
            if sent in self._forwarded:
                raise
            raise OutcomeUnknown("the leader has changed") from None
        finally:
            self._forwarded.pop(sent, None)

    def leader_changed(self, leader: str | None) -> None:
        """End the tries at a former leader: one that hangs would never answer."""
        for sent, asked in list(self._forwarded.items()):
            if leader is not None and leader != asked and sent in self._forwarded:
                del self._forwarded[sent]
                sent.cancel()


def _batches(calls: list[Call]) -> Iterator[list[Call]]:
    """Yield runs of consecutive numbers, of bounded size."""
    batch: list[Call] = []
    size_bytes = 0
    for call in calls:
        size_bytes += len(call.payload)
        if batch and (
            call.sequence != batch[-1].sequence + 1
            or call.numbering is not batch[-1].numbering
            or len(batch) == BATCH_COMMANDS
            or size_bytes > BATCH_BYTES
        ):
            yield batch
            batch, size_bytes = [], len(call.payload)
        batch.append(call)
    if batch:
        yield batch
