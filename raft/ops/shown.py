"""What the HTTP door asks of a node."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from raft.ops.histogram import Histogram


class ShownSettings(Protocol):
    """What it was told (`raft.node.settings.NodeSettings` has more)."""

    @property
    def peer_address(self) -> str:
        """Where other servers dial it, if that is said."""

    @property
    def http_endpoint(self) -> str:
        """Where it answers HTTP."""

    @property
    def http_hosts(self) -> tuple[str, ...]:
        """More hosts under which it answers HTTP."""

    @property
    def hold(self) -> bool:
        """Whether its machine applies nothing."""


class ShownNode(Protocol):
    """A running node (`raft.RaftService` has more)."""

    running: int

    @property
    def id(self) -> str:
        """The server's id."""

    @property
    def settings(self) -> ShownSettings:
        """What it was told."""

    @property
    def failure(self) -> BaseException | None:
        """What stopped it, or None."""

    @property
    def histograms(self) -> Mapping[str, Histogram]:
        """What it has measured, by the name of the metric."""

    def unready(self) -> str:
        """Return why it does not serve clients as promised, or nothing."""

    def leader(self) -> str | None:
        """Return the id of the leader that it knows, or None."""

    def status(self) -> dict[str, object]:
        """Return what it knows of itself and its cluster."""

    def observe(self, observer: Callable[[Any], object]) -> Callable[[], None]:
        """Call `observer` with each change; return what ends that."""
