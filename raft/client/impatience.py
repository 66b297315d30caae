"""Connects for requests that cannot wait, such as the renewal of a lease."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.client.connections import Dial
from raft.transport.calls import ClientConnection

LEAST_DIAL_SECONDS: Final = 0.2


class ImpatientDial:
    """Gives a node a few times as long as it took before, and twice that after each failure.

    A leader that hangs still accepts connections, and would cost the whole timeout each time.
    """

    def __init__(self, dial: Dial, seconds: Callable[[], float]) -> None:
        self._dial, self._seconds = dial, seconds
        self._patience: dict[str, float] = {}

    def __call__(self, address: str, timeout_seconds: float) -> Deferred[ClientConnection]:
        """Connect within `timeout_seconds` at most."""
        begun, patience = self._seconds(), self._patience.get(address, LEAST_DIAL_SECONDS)
        patience = min(patience, timeout_seconds)

        def ended(result: Any) -> Any:
            factor = 2 if isinstance(result, Failure) else 4
            self._patience[address] = max(LEAST_DIAL_SECONDS, factor * (self._seconds() - begun))
            return result

        return self._dial(address, patience).addBoth(ended)
