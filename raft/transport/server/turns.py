"""The time budget for reading from clients before a node takes its turn.

A reactor reads every socket that has bytes before it does anything else. If a thousand clients ask
at once, that is one turn of a second, in which no heartbeat leaves: the followers elect another
leader because this one is popular [RULES E7]. So reading has a time. Bytes that arrive later in the
same turn wait unparsed, and their connection reads no more until it has had its turn; the kernel's
buffers, and then the clients, hold the rest. To pause all other connections at that moment would
cost two system calls for each, and the first to be resumed would always be served first.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final, Protocol

from raft.transport.boxes import BoxParser
from raft.transport.connection import BoxConnection, Counters

READ_SECONDS: Final = 0.03
"""Half a heartbeat of the default timings, and a tenth of an election timeout."""


class NodeTurns(Protocol):
    """What a listener knows of the turns of its node: see `raft.node.context.TurnQueue`."""

    is_due: bool
    is_held: bool
    is_taking: bool

    def release(self) -> None:
        """Take the turn that has become due, at once or later."""


class Waiter(Protocol):
    """Something that waits for time in a later turn."""

    def catch_up(self) -> None:
        """Do the work that has waited."""


class ReadingTurns:
    """Tells connections whether there is time to parse, and calls the waiting ones, in order."""

    def __init__(self, reactor: Any, seconds: float = READ_SECONDS) -> None:
        """Give each turn `seconds` of the reactor's time."""
        self.node: NodeTurns | None = None
        self._reactor = reactor
        self._seconds = seconds
        self.end: float | None = None
        self._waiting: deque[Waiter] = deque()
        self._call: Any = None

    def has_time(self) -> bool:
        """Tell whether more may be parsed in this turn."""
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
        """Begin the time again: the node has taken its turn."""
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
    """A connection that is parsed while there is time for it."""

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
        """Parse while this turn has time; keep the rest for a later one."""
        if not self._late and self._turns.has_time():
            node = self._turns.node
            if node is None or node.is_held or node.is_due:
                super().dataReceived(data)
                return
            node.is_held = True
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
        """Parse the bytes that came when there was no time."""
        late, self._late = self._late, []
        if self.is_open:
            super().dataReceived(b"".join(late))
            self.regulate()
