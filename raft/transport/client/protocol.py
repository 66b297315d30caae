"""The client's protocol on one connection to a node: requests and their responses."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import define
from twisted.internet import defer
from twisted.internet.defer import Deferred
from twisted.internet.protocol import connectionDone
from twisted.protocols import amp
from twisted.python.failure import Failure

from raft.errors import (
    BadCommand,
    CommandTooLarge,
    NotAppended,
    OutcomeUnknown,
    Overloaded,
    Timeout,
)
from raft.interfaces import ReadTerms
from raft.numbering import OpenedSession, SessionCall
from raft.transport import commands
from raft.transport.arguments import (
    BadValue,
    pack_commands,
    pack_sessions,
    unpack_present,
)
from raft.transport.boxes import (
    CHUNK_BYTES,
    Box,
    BoxParser,
    Piece,
    cut_box,
    encode_box,
    pair,
)
from raft.transport.client.boxes import (
    ANSWER_BYTES,
    error_in,
    one_result,
    opened_session,
    read_pairs,
    results_in,
    session_pairs,
)
from raft.transport.client.boxes import Results as Results
from raft.transport.client.failures import connection_lost
from raft.transport.commands import Question
from raft.transport.connection import BoxConnection, Counters
from raft.transport.handshake import Handshake
from raft.transport.overload import is_too_much
from raft.transport.wire import BadMessage

QUESTION_BYTES: Final = 4 << 20
"""The largest batch asked in one box, unless the node takes larger commands."""
QUEUE_BYTES: Final = 64 << 20
"""The most bytes that may wait to be sent: above it, questions are refused as `Overloaded`."""
GRACE_SECONDS: Final = 0.5
"""The wait for an answer after a batch's own timeout: the node should report that itself."""
UNACKNOWLEDGED_SECONDS: Final = 10.0
REST_SECONDS: Final = 0.25
"""After a node refused a write as too much, no other is sent for this time, or up to twice as long.

The node needs its time for the writes that it has, and refusals would cost it more.
"""

_WRITE: Final = pair(b"_command", b"Write")
_READ: Final = pair(b"_command", b"Read")
_WAIT: Final = pair(b"_command", b"Wait")


def response_in(command: type[Question], box: Box) -> dict[str, Any]:
    """Return the values of an answer, by the declaration of its question."""
    values: dict[str, Any] = command.parseResponse(amp.AmpBox(box), None)  # type: ignore[no-untyped-call]
    return values


@define
class _Asked:
    """A question without an answer yet.

    `begins` is the place of its box in the stream of all posted bytes: once more than that was
    written, it may have been sent.
    """

    answered: Deferred[Any]
    read: Callable[[Box], Any]
    changes: bool
    begins: int
    deadline: float
    timeout_seconds: float
    writes: bool


class ClientConnection(BoxConnection):
    """A connection to one node. Questions of one turn leave in one write.

    All errors are `RaftError`s. A connection that breaks ends what was written with
    `OutcomeUnknown` if it might have been sent and `NotAppended` if not; questions that
    change nothing always end with `NotAppended`.

    Attributes:
        greeting: the node's greeting in the handshake; None if there was none.
        lost: fires with a text when the connection is gone; never fails.
        connected: whether questions can be asked, as `is_open`.
        rests: whether no write is sent for a moment after one was refused as too much. False if
            many clients share the connection: they rest themselves, each by its own timeout.
    """

    rests = True
    caller_pair = b""
    """Names the caller in each box, on a connection that passes questions on."""
    gathers = False
    """Set while questions are asked and `flush` follows at once."""

    def __init__(self, reactor: Any) -> None:
        """Wait for a transport; `dial` makes and connects it."""
        keys = 64 + ANSWER_BYTES // CHUNK_BYTES
        super().__init__(BoxParser(ANSWER_BYTES, keys), Counters())
        self.handshake: Handshake | None = None
        self.lost: Deferred[str] = Deferred()
        self._reactor = reactor
        self._asked: dict[bytes, _Asked] = {}
        self.early: dict[type[Question], Deferred[Any]] = {}
        """Questions that left with the greeting: the next `call` of each gets that answer."""
        self._count = 0
        self._flush_call: Any = None
        self._timer: Any = None
        self._timer_at = math.inf
        self._rests_until = 0.0
        # The pair of the last timeout: as a rule a client has only one.
        self._limit: tuple[int | None, bytes] = None, b""

    @property
    def outstanding(self) -> int:
        """The number of questions without an answer."""
        return len(self._asked)

    def connectionMade(self) -> None:
        """Let the kernel find a node that lost its power: it acknowledges nothing."""
        super().connectionMade()
        self.give_up_unacknowledged(UNACKNOWLEDGED_SECONDS)

    # -- Asking ----------------------------------------------------------------------------

    def call(
        self, command: type[Question], timeout_seconds: float = 5.0, **arguments: Any
    ) -> Deferred[dict[str, Any]]:
        """Ask any question of `raft.transport.commands`, by its declaration.

        After `timeout_seconds`, or when cancelled, the question is forgotten: a late answer
        is dropped. After the timeout it fails with `Timeout`; cancelling does not undo it.

        Raises:
            BadCommand: the arguments do not fit the declaration.
            RaftError: the node's answer.
        """
        if command in self.early:
            return self.early.pop(command)
        try:
            pairs = command(**arguments).makeArguments(arguments, None)  # type: ignore[no-untyped-call]
            body = encode_box([(b"_command", command.commandName), *pairs.items()])
        except (amp.AmpError, TypeError, ValueError, AttributeError, KeyError) as error:
            return defer.fail(BadCommand(f"{command.__name__}: {error}"))
        return self.ask(
            [body],
            lambda box: response_in(command, box),
            command.changes,
            timeout_seconds,
        )

    def write_batch(
        self,
        commands: Sequence[bytes],
        timeout_ms: int,
        with_index: bool = False,
        session: SessionCall | None = None,
    ) -> Deferred[Results]:
        """Write encoded commands; fires with a result or a `RaftError` for each, in order.

        They are appended in the order of all writes on this connection. `timeout_ms` is
        the time in which the node may append them. `with_index` asks for the `last_index`.
        With `session` they have the numbers from `session.sequence` on, and may be sent
        again with the same ones.

        Raises:
            OutcomeUnknown: the connection broke, or the answer made no sense.
            Timeout: there was no answer in time; the outcome is unknown.
            RaftError: the node's answer to the whole batch, `NotLeader` above all.
        """
        word = pair(b"with_index", b"True") if with_index else b""
        if session is not None:
            word += session_pairs(session)
        return self._batch(_WRITE, b"commands", commands, timeout_ms, word)

    def open_session(self, nonce: bytes, timeout_ms: int) -> Deferred[OpenedSession]:
        """Open a session; `nonce` is 8 random bytes.

        Asking again is safe: it opens another session, and the unused one expires.
        Fails as `call` does, and with `NotLeader` above all.
        """
        asked = self.call(
            commands.OpenSession,
            timeout_ms / 1000 + GRACE_SECONDS,
            nonce=nonce,
            timeout_ms=timeout_ms,
        )
        return asked.addCallback(opened_session)

    def keep_sessions(self, sessions: Sequence[bytes], timeout_ms: int) -> Deferred[list[bool]]:
        """Keep sessions that are not used; fires with whether each of them is there.

        At most 1,000 of them. Asking again is safe.
        """
        return self._ask_of_sessions(commands.KeepSessions, sessions, timeout_ms)

    def close_sessions(self, sessions: Sequence[bytes], timeout_ms: int) -> Deferred[list[bool]]:
        """End sessions; fires with whether each of them was there. Asking again is safe."""
        return self._ask_of_sessions(commands.CloseSessions, sessions, timeout_ms)

    def _ask_of_sessions(
        self, request: type[Question], sessions: Sequence[bytes], timeout_ms: int
    ) -> Deferred[list[bool]]:
        count = len(sessions)

        def read(answer: dict[str, Any]) -> list[bool]:
            try:
                present = unpack_present(answer["present"])
            except BadValue as error:
                raise NotAppended(f"the answer makes no sense: {error}") from error
            if len(present) != count:
                raise NotAppended(f"the node told of {len(present)} sessions, not of {count}")
            return present

        asked = self.call(
            request,
            timeout_ms / 1000 + GRACE_SECONDS,
            sessions=pack_sessions(sessions),
            timeout_ms=timeout_ms,
        )
        return asked.addCallback(read)

    def read_batch(
        self, queries: Sequence[bytes], timeout_ms: int, terms: ReadTerms | None = None
    ) -> Deferred[Results]:
        """Read encoded queries; fires with a result or a `RaftError` for each, in order.

        With `terms` the results also tell their state.

        Raises:
            NotAppended: the connection broke; reading again is safe.
            Timeout: there was no answer in time.
            RaftError: the node's answer to the whole batch.
        """
        word = read_pairs(terms) if terms is not None else b""
        return self._batch(_READ, b"queries", queries, timeout_ms, word)

    def wait(self, query: bytes, timeout_ms: int, min_index: int = 0) -> Deferred[Results]:
        """Let the node hold an encoded query until it has an answer; fails as `read_batch` does."""
        if len(query) > QUESTION_BYTES:
            return defer.fail(CommandTooLarge(len(query), QUESTION_BYTES))
        head = _WAIT + pair(b"timeout_ms", b"%d" % timeout_ms)
        if min_index:
            head += pair(b"min_index", b"%d" % min_index)
        # Whole seconds: each time that the timer fires, it looks at all of thousands of questions.
        now = self._reactor.seconds()
        seconds = math.ceil(now + timeout_ms / 1000 + 2 * GRACE_SECONDS) - now
        return self.ask(cut_box(head, b"query", query), one_result, False, seconds)

    def _batch(
        self, head: bytes, key: bytes, items: Sequence[bytes], timeout_ms: int, word: bytes
    ) -> Deferred[Results]:
        if head is _WRITE and self._rests_until and self._is_resting():
            return defer.fail(Overloaded("the node has just refused a write as too much"))
        packed = pack_commands(items)
        if len(packed) > QUESTION_BYTES + 16:
            # A node that does not tell its limit is of an older release.
            told = self.handshake.command_bytes if self.handshake is not None else 0
            if len(packed) > max(told, QUESTION_BYTES) + 16:
                return defer.fail(CommandTooLarge(len(packed), told or QUESTION_BYTES))
        count = len(items)
        if timeout_ms != self._limit[0]:
            self._limit = timeout_ms, pair(b"timeout_ms", b"%d" % timeout_ms)
        body = cut_box(head + word + self._limit[1], key, packed)
        return self.ask(
            body,
            lambda box: results_in(box, count),
            head is _WRITE,
            timeout_ms / 1000 + GRACE_SECONDS,
            head is _WRITE,
        )

    def ask(
        self,
        body: list[Piece],
        read: Callable[[Box], Any],
        changes: bool,
        timeout_seconds: float,
        writes: bool = False,
    ) -> Deferred[Any]:
        """Send the box `body`, without its tag; fires with the result of `read` for the answer.

        The box comes in pieces, as `cut_box` makes them.

        `changes` tells whether the outcome is unknown without an answer, `writes` whether
        these are commands, of which there may be too many.
        """
        if not self.is_open:
            return defer.fail(NotAppended("the connection is closed"))
        size_bytes = len(body[0]) if len(body) == 1 else sum(map(len, body))
        if is_too_much(self.queued_bytes, size_bytes, QUEUE_BYTES):
            return defer.fail(Overloaded("the node does not take what this client sends"))
        self._count += 1
        tag = b"%x" % self._count
        answered: Deferred[Any] = Deferred(lambda _: self._drop(tag))
        begins = self.written_bytes + self.queued_bytes
        now = self._reactor.seconds()
        deadline = now + timeout_seconds
        self._asked[tag] = _Asked(
            answered, read, changes, begins, deadline, timeout_seconds, writes
        )
        if deadline < self._timer_at:
            self._arm(deadline, now)
        self.post(b"\0\4_ask\0%c%b%b" % (len(tag), tag, self.caller_pair))
        self._queue += body
        self.queued_bytes += size_bytes
        if self._flush_call is None and not self.gathers:
            self._flush_call = self._reactor.callLater(0, self._flush_late)
        return answered

    def _flush_late(self) -> None:
        self._flush_call = None
        self.flush()

    # -- Answers ---------------------------------------------------------------------------

    def box_received(self, box: Box) -> None:
        """Take one answer; drop it if its question is forgotten."""
        tag = box.get(b"_answer")
        if tag is not None:
            asked = self._asked.pop(tag, None)
            if asked is not None:
                self._answer(asked, box)
            return
        tag = box.get(b"_error")
        if tag is None:
            raise BadMessage("a box that is no answer")
        asked = self._asked.pop(tag, None)
        if asked is not None:
            error = error_in(box)
            if asked.writes and self.rests and isinstance(error, Overloaded):
                self._rest()
            asked.answered.errback(error)

    def _rest(self) -> None:
        # Each connection rests for another time, or their writes would come back as one wave.
        seconds = REST_SECONDS * (1 + self._count % 8 / 8)
        self._rests_until = self._reactor.seconds() + seconds

    def _is_resting(self) -> bool:
        return bool(self._reactor.seconds() < self._rests_until)

    def _answer(self, asked: _Asked, box: Box) -> None:
        try:
            value = asked.read(box)
        except (KeyError, ValueError, TypeError) as error:
            kind = OutcomeUnknown if asked.changes else NotAppended
            asked.answered.errback(kind(f"the answer makes no sense: {error}"))
            raise BadMessage(f"an answer that makes no sense: {error}") from error
        asked.answered.callback(value)

    def _drop(self, tag: bytes) -> None:
        self._asked.pop(tag, None)

    # -- Time ------------------------------------------------------------------------------

    def _arm(self, deadline: float, now: float) -> None:
        """Let the only timer fire at `deadline`."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        # A deadline may have passed while the caller was busy elsewhere.
        self._timer = self._reactor.callLater(max(0.0, deadline - now), self._expire)

    def _expire(self) -> None:
        """End the questions that are due; most are answered long before, and need no timer."""
        now = self._reactor.seconds()
        self._timer, self._timer_at = None, math.inf
        for tag, asked in list(self._asked.items()):
            if asked.deadline <= now and self._asked.pop(tag, None) is not None:
                # If the transport takes nothing, the question is written once it does again.
                text = f"the node did not answer within {round(asked.timeout_seconds, 2):g} s"
                asked.answered.errback(Timeout(asked.changes, text))
        nearest = min((asked.deadline for asked in self._asked.values()), default=math.inf)
        if nearest < self._timer_at:
            self._arm(nearest, now)

    # -- Ending ----------------------------------------------------------------------------

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """End all questions, then fire `lost`."""
        super().connectionLost(reason)
        self.connected = 0
        if self._flush_call is not None:
            self._flush_call.cancel()
            self._flush_call = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        while self.early:
            self.early.popitem()[1].addErrback(lambda _: None)
        text = connection_lost(self._ending)
        for tag in list(self._asked):
            asked = self._asked.pop(tag, None)
            if asked is not None:
                unknown = asked.changes and asked.begins < self.written_bytes
                asked.answered.errback(OutcomeUnknown(text) if unknown else NotAppended(text))
        self.lost.callback(text)

    def close(self) -> None:
        """Close the connection; all open questions fail."""
        if not self.is_open:
            return
        self.finish("closed by this side")
        if self.is_paused:
            # The other side reads nothing: there is nothing to wait for.
            self._abort()
        self.is_open = False
        self.connected = 0
