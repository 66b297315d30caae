"""Interfaces between the clients' shared decisions and their connections.

`search`, `cluster_requests` and `backups` are coroutines that know only these interfaces.
`RaftClient` runs them on its reactor. `BlockingClient` runs them in the caller's thread, where
every `await` blocks and none suspends.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar

Remaining = Callable[[], float]
"""Returns the seconds that a call has left."""


class Link(Protocol):
    """A connection to one node.

    Attributes:
        address: as it was dialled.
        leads: whether the node has said that it leads, when it was last asked.
    """

    address: str
    leads: bool

    @property
    def server(self) -> str:
        """The node's id, or empty if it has not said."""

    def request(self, name: str, timeout: float, /, **arguments: Any) -> Awaitable[dict[str, Any]]:
        """Send a request of `raft.transport.commands` that is no batch; return its response."""


L = TypeVar("L", bound=Link)


class Links(Protocol[L]):
    """The connections of one client, and its way to wait.

    Attributes:
        kept: the connection that is tried first; as a rule the leader's.
        seconds: the client's monotonic clock.
    """

    kept: L | None
    seconds: Callable[[], float]

    def reach(self, address: str, timeout_seconds: float) -> Awaitable[L]:
        """Return an open connection to `address`.

        Raises:
            NotAppended: it cannot be reached in time.
            PeerRefused: the node belongs to another cluster, or TLS fails.
            BadConfiguration: see `check`.
        """

    def leave(self, link: L) -> None:
        """Note that the search goes on without `link`, whose node could not serve."""

    def check(self, address: str) -> None:
        """Raise `BadConfiguration` if `address` is none, or this client must not dial it."""

    def sleep(self, seconds: float) -> Awaitable[None]:
        """Wait."""

    def in_thread(self, function: Callable[..., Any], *arguments: object) -> Awaitable[Any]:
        """Call a function that blocks."""
