"""The budget for answers that a node has built, and that its clients have not taken yet.

The size of an answer is known only once it is built. So a query always runs, and if its answer
does not fit, the node discards that, and runs the query again when the clients have taken enough.
A small answer to a client that keeps reading always fits, so locks and leases never wait for
another client's large reads. The results of writes count, but cannot be repeated and never wait.

A long query is too expensive to discard, and builds its answer while it runs. So it starts only
when the size that is expected of its answer fits beside those of the other long queries.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from attrs import Factory, define

from raft.transport.connection import WRITE_BYTES

MEMORY_PARTS: Final = 16
"""A node's budget is its memory limit divided by this. Answers are copied while they are packed."""
SMALL_BYTES: Final = 16 << 10
"""The kernel takes this much at once from a connection that is not paused."""
PATIENT_TICKS: Final = 3
"""For how many ticks a connection may read nothing while others wait for the budget."""


class Receiver(Protocol):
    """What an answer is sent to: a `BoxConnection`, or a request of the JSON API."""

    is_open: bool
    is_paused: bool
    queued_bytes: int


def _nothing() -> None:
    """Do nothing."""


@define(eq=False)
class AnswerBudget:
    """Counts the unsent bytes of paused connections, and decides whether an answer may be added.

    Attributes:
        limit_bytes: no large answer is added while this much is unsent.
        share_bytes: the same limit for one connection, and for what is built between two flushes.
        relieved: called when answers that did not fit should be tried again. It must not do so
            before it returns.
        unsent_bytes: the sum over all paused connections.
    """

    limit_bytes: int = 256 << 20
    share_bytes: int = 16 << 20
    relieved: Callable[[], None] = _nothing
    unsent_bytes: int = 0
    _counted: dict[Receiver, int] = Factory(dict)
    _is_awaited: bool = False

    @classmethod
    def within(cls, memory_bytes: int, queue_bytes: int) -> AnswerBudget:
        """Return the budget for a memory limit, and for the `queue_bytes` of `ClientLimits`."""
        limit_bytes = memory_bytes // MEMORY_PARTS
        return cls(limit_bytes, min(limit_bytes, queue_bytes) // 2)

    @property
    def is_blocked(self) -> bool:
        """Whether answers are waiting because the whole budget is used."""
        return self._is_awaited and self.unsent_bytes >= self.limit_bytes

    def fits(self, connection: Receiver | None, size_bytes: int) -> bool:
        """Return whether an answer may be sent now. If not, `relieved` is called later.

        `connection` is None for a caller in the node's own process.
        """
        if connection is None or not connection.is_open:
            return True
        if not connection.is_paused and size_bytes <= SMALL_BYTES:
            if connection.queued_bytes < self.share_bytes:
                return True
        elif connection.queued_bytes < self.share_bytes and self.unsent_bytes < self.limit_bytes:
            return True
        self._is_awaited = True
        if not connection.is_paused and self.unsent_bytes < self.limit_bytes:
            # The next flush may send its whole queue, and `count` would never hear of it.
            self._relieve()
        return False

    def admits(self, expected_bytes: int, running_bytes: int) -> bool:
        """Return whether a long query may start beside others that need `running_bytes`."""
        total_bytes = self.unsent_bytes + running_bytes + expected_bytes
        return not running_bytes or total_bytes <= self.limit_bytes

    def count(self, connection: Receiver) -> None:
        """Count again what `connection` holds, after it has paused, resumed, grown or closed."""
        self.unsent_bytes -= self._counted.pop(connection, 0)
        if connection.is_paused and connection.is_open:
            # The transport has up to one write. A single connection must not block all others.
            size_bytes = min(connection.queued_bytes + WRITE_BYTES, self.limit_bytes // 2)
            self._counted[connection] = size_bytes
            self.unsent_bytes += size_bytes

    def freed(self, connection: Receiver) -> None:
        """Count `connection` again after it has sent or dropped bytes, and let answers follow."""
        self.count(connection)
        # Each relief goes through all answers that wait, so it should admit many of them.
        has_space = connection.queued_bytes <= self.share_bytes // 2
        if self._is_awaited and has_space and self.unsent_bytes < self.limit_bytes:
            self._relieve()

    def _relieve(self) -> None:
        self._is_awaited = False
        self.relieved()
