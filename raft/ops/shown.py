"""The node interface that the HTTP server depends on."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Protocol

from raft.ops.histogram import Histogram


class ShownSettings(Protocol):
    """The part of `raft.node.settings.NodeSettings` that the HTTP server reads."""

    @property
    def peer_address(self) -> str:
        """The address at which other nodes connect to this node, or empty if it is not set."""

    @property
    def http_endpoint(self) -> str:
        """The endpoint on which the node serves HTTP."""

    @property
    def http_hosts(self) -> tuple[str, ...]:
        """Additional host names that the HTTP server accepts in the Host header."""

    @property
    def hold(self) -> bool:
        """Whether the node runs with `--hold`, and so applies no entries."""


class ShownNode(Protocol):
    """The part of `raft.RaftService` that the HTTP server uses."""

    running: int

    @property
    def id(self) -> str:
        """The node's id."""

    @property
    def settings(self) -> ShownSettings:
        """The node's settings."""

    @property
    def failure(self) -> BaseException | None:
        """The error that stopped the node, or None."""

    @property
    def histograms(self) -> Mapping[str, Histogram]:
        """The node's histograms, by metric name."""

    def unready(self) -> str:
        """Return why the node is not ready to serve clients, or "" if it is ready."""

    def leader(self) -> str | None:
        """Return the id of the leader that the node knows, or None."""

    def status(self) -> dict[str, object]:
        """Return the status of the node and its cluster."""

    def observe(self, observer: Callable[[Any], object]) -> Callable[[], None]:
        """Call `observer` with each change of the node; return a function that unsubscribes it."""
