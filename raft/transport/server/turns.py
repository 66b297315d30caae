"""The time budget for reading from clients before a node takes its turn.

A reactor reads every ready socket before it does anything else. If a thousand clients send at once,
that can make one turn last a second, during which no heartbeat is sent. The followers would then
elect another leader merely because this one is busy [RULES E7]. So reading has a time budget. Bytes
that arrive after it is spent are kept unparsed, and their connection stops reading until they have
been parsed; the rest waits in the kernel's buffers and in the clients. Pausing all other
connections at that moment instead would cost two system calls each, and the first to be resumed
would always be served first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from raft.transport.boxes import BoxParser
from raft.transport.connection import BoxConnection, Counters

READ_SECONDS: Final = 0.03
"""The budget per turn: half a default heartbeat interval, or a tenth of an election timeout."""


class NodeTurns(Protocol):
    """The listener's view of its node's turn scheduling; see `raft.node.context.TurnQueue`."""

    is_due: bool
    is_paused: bool
    may_answer: bool
    is_taking: bool

    def release(self) -> None:
        """Allow the node's turns again, and run or schedule one if it has become due."""


class Waiter(Protocol):
    """A connection with work that has been deferred to a later turn."""

    def catch_up(self) -> None:
        """Do the deferred work."""


class ReadingTurns:
    """Tracks the reading budget of each turn, and resumes deferred connections in order."""

    def __init__(self, reactor: Any, seconds: float = READ_SECONDS) -> None:
        """Give each turn `seconds` of the reactor's time."""
        self.node: NodeTurns | None = None
        self.clock: Callable[[], float] = reactor.seconds
        self._reactor = reactor
        self._seconds = seconds
        self.end: float | None = None
        self._waiting: deque[Waiter] = deque()
        self._call: Any = None

    def has_time(self) -> bool:
        """Return whether this turn's budget allows more parsing.

        The first call after a reset starts the budget's clock, and returns True.
        """
        if self.end is None:
            self.end = self._reactor.seconds() + self._seconds
            return True
        return bool(self._reactor.seconds() < self.end)

    def wait(self, connection: Waiter) -> None:
        """Let `connection` catch up in a later turn, after those that wait already."""
        self._waiting.append(connection)
        if self._call is None:
            self._call = self._reactor.callLater(0, self._next)

    def ended(self) -> None:
        """Reset the budget, because the node has taken its turn."""
        self.end = None

    def stop(self) -> None:
        """Call no connection after this."""
        self._waiting.clear()
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _next(self) -> None:
        self._call = None
        self.end = None
        while self._waiting and self.has_time():
            self._waiting.popleft().catch_up()
        if self._waiting and self._call is None:
            self._call = self._reactor.callLater(0, self._next)


class ThrottledConnection(BoxConnection):
    """A connection that parses its input only while the turn's reading budget lasts."""

    def __init__(self, parser: BoxParser, counters: Counters, turns: ReadingTurns) -> None:
        """Wait for a transport."""
        super().__init__(parser, counters)
        self._turns = turns
        self._late: list[bytes] = []

    @property
    def is_late(self) -> bool:
        """Whether bytes have arrived that are not parsed yet."""
        return bool(self._late)

    def regulate(self) -> None:
        """Stop reading while bytes wait unparsed, and read again after that."""
        raise NotImplementedError

    def dataReceived(self, data: bytes) -> None:
        """Parse `data` if this turn's budget allows; otherwise keep it and pause reading.

        The node's turn is held back during parsing, so that it handles all requests in `data`
        together.
        """
        if not self._late and self._turns.has_time():
            node = self._turns.node
            if node is None or node.is_paused or node.is_due:
                super().dataReceived(data)
                return
            node.is_paused = True
            node.may_answer = True
            try:
                super().dataReceived(data)
            finally:
                node.release()
            return
        if not self._late:
            self._turns.wait(self)
        self._late.append(data)
        self.regulate()

    def catch_up(self) -> None:
        """Parse the bytes that arrived after an earlier turn's budget was spent."""
        late = self._late
        self._late = []
        if self.is_open:
            super().dataReceived(b"".join(late))
            self.regulate()
