"""Interfaces between the logic that all clients share and each client's connections.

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
        address: the address that was dialled.
        leads: whether the node claimed to be the leader when it was last asked.
    """

    address: str
    leads: bool

    @property
    def server(self) -> str:
        """The node's id, or empty before the handshake."""

    @property
    def lacks_cluster_id(self) -> bool:
        """Whether the handshake named no cluster, because the node had not committed an entry."""

    @property
    def relays(self) -> bool:
        """Whether the node passes requests on to other members, also those with the key `to`."""

    @property
    def handshake_seconds(self) -> float:
        """How long the handshake took, which is at least one round trip."""

    def request(self, name: str, timeout: float, /, **arguments: Any) -> Awaitable[dict[str, Any]]:
        """Send the unbatched request `name` of `raft.transport.commands`; return its response."""


L = TypeVar("L", bound=Link)


class Links(Protocol[L]):
    """The connections of one client, with its clock and its means of waiting.

    Attributes:
        kept: the connection that is tried first, usually the leader's.
        seconds: the client's monotonic clock.
    """

    kept: L | None
    seconds: Callable[[], float]

    def reach(self, address: str, timeout_seconds: float) -> Awaitable[L]:
        """Return an open connection to `address`.

        Raises:
            NotAppended: the node cannot be reached in time.
            PeerRefused: the node belongs to another cluster, or TLS fails.
            BadConfiguration: see `check`.
        """

    def has_arrived(self, address: str) -> bool:
        """Return whether an attempt to reach `address` has succeeded after its caller gave up."""

    def leave(self, link: L) -> None:
        """Release `link`, whose node could not serve the request, as the search continues."""

    def retire(self, link: L) -> None:
        """Make the next `reach` of its address connect again. Unanswered requests go on."""

    def check(self, address: str) -> None:
        """Raise `BadConfiguration` if `address` is invalid or this client must not dial it."""

    def sleep(self, seconds: float) -> Awaitable[None]:
        """Wait for `seconds`."""

    def in_thread(self, function: Callable[..., Any], *arguments: object) -> Awaitable[Any]:
        """Call a blocking function without blocking the client's event loop, if it has one."""
