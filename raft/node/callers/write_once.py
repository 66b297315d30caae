"""Writes of an application that embeds a node: each takes effect once, whatever happens meanwhile.

They go within a session of this node, which the first one opens. What has no answer is written
again with the same number, by this node or through the present leader, until there is one.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar

from attrs import Factory, define
from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.errors import (
    NotAppended,
    NotLeader,
    OutcomeUnknown,
    RaftError,
    SessionExpired,
    Timeout,
)
from raft.formats.records import NONCE_BYTES
from raft.interfaces import Value
from raft.node.callers.forwarding import Forwarder
from raft.node.callers.session_entries import SessionEntries
from raft.node.context import NodeContext, Serving
from raft.numbering import Numbering, SessionCall
from raft.transport.retry_rules import Meaning, final_error, meaning, outcome

PAUSE_SECONDS: Final = 0.05
"""How long to wait before a command is written again."""

LEAST_SECONDS: Final = 0.5
"""A try has half of the time that is left, so that there is a second one; and at least this."""

OPEN_SECONDS: Final = 3.0
"""The time of one try to open a session."""

T = TypeVar("T")
Numbered = tuple[Numbering, SessionCall]

WriteAnywhere = Callable[[object, float, SessionCall], Deferred[Value]]
"""Writes a command within some seconds, here or through the leader."""


@define(eq=False)
class WriteOnce:
    """The session of one node's own writes, and what becomes of them."""

    context: NodeContext
    serving: Serving
    forwarder: Forwarder
    sessions: SessionEntries
    write_anywhere: WriteAnywhere
    _numbering: Numbering | None = None
    _queue: deque[Deferred[Numbered]] = Factory(deque)
    """Calls that wait for a number. They get them in their order, also while a session opens."""
    _opening: Deferred[None] | None = None
    _trouble: RaftError | None = None
    _is_numbering: bool = False
    _forwarded: dict[Deferred[Any], str | None] = Factory(dict)
    """Tries that were passed on, and to which leader."""

    def write(self, command: object, seconds: float) -> Deferred[Value]:
        """See `RequestCalls.write_once`."""
        call = Call(self, command, self.context.clock() + seconds)

        def cancel(_: object) -> None:
            call.is_cancelled = True
            writing.cancel()

        told: Deferred[Value] = Deferred(cancel)
        writing = Deferred.fromCoroutine(self._write(call))
        writing.chainDeferred(told)
        return told

    async def _write(self, call: Call) -> Value:
        try:
            return await self._answer(call)
        except CancelledError:
            raise outcome(NotAppended("cancelled"), call.in_doubt) from None

    async def _answer(self, call: Call) -> Value:
        while True:
            numbering, number = await self._number(call)
            try:
                return await call.answer(numbering, number)
            except SessionExpired:
                # This command was not applied: it gets a number of the next session.
                if self._numbering is numbering:
                    self._numbering = None
            finally:
                numbering.answered(number.sequence)
                self._give_numbers()

    def _number(self, call: Call) -> Deferred[Numbered]:
        numbering = self._numbering
        if numbering is not None and numbering.room and not self._queue:
            return succeed((numbering, numbering.next()))

        def too_late(result: Any, _: float) -> Any:
            if isinstance(result, Failure) and result.check(CancelledError):
                why = "earlier writes have no answer" if self._numbering else "there is no session"
                raise Timeout(False, str(self._trouble or why)) from self._trouble
            return result

        waiting: Deferred[Numbered] = Deferred()
        self._queue.append(waiting)
        waiting.addTimeout(call.seconds_left, self.context.reactor, too_late)
        waiting.addErrback(self._left_queue)
        self._give_numbers()
        return waiting

    def _left_queue(self, failure: Failure) -> Failure:
        self._give_numbers()
        return failure

    def _give_numbers(self) -> None:
        """Wake the waiting calls in a loop. A call that ends at once must not wake the next."""
        if self._is_numbering:
            return
        self._is_numbering, queue = True, self._queue
        try:
            while queue:
                if queue[0].called:
                    queue.popleft()
                elif self._numbering is None:
                    if self._opening is not None:
                        return
                    opening = self._opening = Deferred.fromCoroutine(self._open())
                    opening.addErrback(self._not_opened).addCallback(self._open_ended)
                elif self._numbering.room:
                    queue.popleft().callback((self._numbering, self._numbering.next()))
                else:
                    return
            if self._opening is not None:
                self._opening.cancel()
        finally:
            self._is_numbering = False

    async def _open(self) -> None:
        """Open a session, for as long as a call waits for it."""
        nonce = secrets.token_bytes(NONCE_BYTES)
        while self._queue:
            try:
                seconds = self.serving.seconds_of(OPEN_SECONDS)
                opened = await self.attempt(
                    partial(self.sessions.open, anywhere=True), seconds, nonce
                )
            except RaftError as error:
                if not self._queue:
                    return
                if meaning(error) is Meaning.FINAL or self.is_hopeless(error):
                    raise
                self._trouble = error
                await deferLater(self.context.reactor, PAUSE_SECONDS)
            else:
                self._numbering, self._trouble = Numbering(opened), None
                return

    def _not_opened(self, failure: Failure) -> None:
        if failure.check(CancelledError):
            return
        if not self.serving.is_on:
            failure = Failure(self.serving.refusal())
        waiting = list(self._queue)
        self._queue.clear()
        for each in waiting:
            if not each.called:
                each.errback(failure)

    def _open_ended(self, _: None) -> None:
        self._opening = None
        self._give_numbers()

    def is_hopeless(self, error: RaftError) -> bool:
        """Tell whether trying again cannot help: the node stopped, or cannot reach any leader."""
        is_unlisted = isinstance(error, NotLeader) and bool(error.leader) and not error.address
        return is_unlisted or not self.serving.is_on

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


@define(eq=False)
class Call:
    """One command on its way: until when it is tried, and whether a copy may be in the log."""

    writes: WriteOnce
    command: object
    deadline: float
    in_doubt: bool = False
    is_cancelled: bool = False

    @property
    def seconds_left(self) -> float:
        """How much time it has."""
        return max(0.0, self.deadline - self.writes.context.clock())

    @property
    def _try_seconds(self) -> float:
        return min(self.seconds_left, max(self.seconds_left / 2, LEAST_SECONDS))

    async def answer(self, numbering: Numbering, number: SessionCall) -> Value:
        """Write the command until it has an answer; return or raise that.

        Raises:
            SessionExpired: it was certainly not applied, and may have a number of another session.
        """
        writes = self.writes
        while True:
            try:
                again = numbering.again(number)
                return await writes.attempt(
                    writes.write_anywhere, self.command, self._try_seconds, again
                )
            except RaftError as error:
                if (final := final_error(error, self.in_doubt)) is not None:
                    raise final from final.__cause__
                self.in_doubt = self.in_doubt or meaning(error) is Meaning.DOUBT
                await self.pause(error)

    async def pause(self, error: RaftError) -> None:
        """Wait a moment after `error`; raise what is known if there is no use in going on."""
        if self.is_cancelled:
            raise CancelledError()
        if not self.writes.serving.is_on:
            raise outcome(self.writes.serving.refusal(), self.in_doubt) from error
        if self.writes.is_hopeless(error):
            raise outcome(error, self.in_doubt) from error
        if self.seconds_left <= PAUSE_SECONDS:
            raise Timeout(self.in_doubt, str(error)) from error
        await deferLater(self.writes.context.reactor, PAUSE_SECONDS)
