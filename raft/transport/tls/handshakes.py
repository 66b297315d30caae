"""A time budget for the TLS handshakes that a node accepts.

A handshake costs a millisecond, and anybody may start one. A thousand at once would delay a
leader's heartbeats for longer than an election timeout [SECURITY 12].
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

SHARE: Final = 0.5
"""The fraction of the reactor's time that handshakes may use."""
STRETCH_SECONDS: Final = 0.002
"""How long handshakes may run without a break."""
BUSY_STRETCH_SECONDS: Final = 0.015
"""The same limit after a long turn. It is higher so that a busy node still admits new clients."""


class HandshakeTurns:
    """Runs the steps of TLS handshakes in time slices, newest first.

    In a flood of connections, the oldest would have timed out before its turn, and a member would
    have to wait until the flood ends. The second step of a handshake has priority over all others,
    so that the work of its first step is not wasted.
    """

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._waiting: dict[object, Callable[[], object]] = {}
        self._urgent: dict[object, None] = {}
        self._credit = STRETCH_SECONDS
        self._at: float = reactor.seconds()
        self._due = self._at
        self._call: Any = None

    def take(self, owner: object, step: Callable[[], object], is_urgent: bool = False) -> None:
        """Queue `step`, the next part of the TLS handshake of the connection `owner`.

        It runs in a later reactor turn, when the budget allows, and replaces any pending step of
        `owner`. Urgent steps run before all others.
        """
        self._waiting[owner] = step
        if is_urgent:
            self._urgent[owner] = None
        if self._call is None:
            self._schedule(0)

    def forget(self, owner: object) -> None:
        """Drop the step of a connection that is lost."""
        self._waiting.pop(owner, None)
        self._urgent.pop(owner, None)
        if self._call is not None and not self._waiting:
            self._call.cancel()
            self._call = None

    def _schedule(self, seconds: float) -> None:
        self._due = self._reactor.seconds() + seconds
        self._call = self._reactor.callLater(seconds, self._next)

    def _next(self) -> None:
        seconds = self._reactor.seconds
        self._call, now = None, seconds()
        stretch = min(BUSY_STRETCH_SECONDS, max(STRETCH_SECONDS, SHARE * (now - self._due)))
        self._credit = min(stretch, self._credit + SHARE * (now - self._at))
        self._at = now
        try:
            while self._waiting and self._credit > 0:
                begun = seconds()
                if self._urgent:
                    self._waiting.pop(self._urgent.popitem()[0])()
                else:
                    self._waiting.popitem()[1]()
                self._credit -= seconds() - begun
        finally:
            if self._waiting and self._call is None:
                owed = -self._credit / SHARE - (seconds() - now)
                self._schedule(max(0.001, owed))
