"""The plain connections of a load generator, which move to a new leader."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from raft.errors import NotLeader, RaftError
from raft.transport.client.dialling import dial
from raft.transport.client.protocol import ClientConnection
from raft.transport.tls.client_side import TlsDialler


class LeaderConnections:
    """Connections to the leader. `open` stays one list, whose items are replaced in a move."""

    def __init__(self, reactor: Any, tls: TlsDialler | None) -> None:
        """Connect to nothing yet."""
        self.open: list[ClientConnection] = []
        self._reactor, self._tls = reactor, tls
        self._address = ""
        self._moving: Deferred[None] | None = None

    async def connect(self, address: str, count: int) -> None:
        """Open `count` connections to `address`."""
        self._address = address
        for _ in range(count):
            self.open.append(await dial(self._reactor, address, tls=self._tls))

    def follow(self, error: BaseException | None) -> None:
        """Move to the leader that `error` names, unless a move is in progress."""
        is_moving = self._moving is not None and not self._moving.called
        address = error.address if isinstance(error, NotLeader) else None
        if address and address != self._address and not is_moving:
            self._moving = Deferred.fromCoroutine(self._move(address))

    async def _move(self, address: str) -> None:
        self._address = address
        try:
            for number, old in enumerate(self.open):
                self.open[number] = await dial(self._reactor, address, tls=self._tls)
                old.close()
        except (RaftError, CancelledError):
            # The next refusal begins another move.
            self._address = ""

    def close(self) -> None:
        """Close all connections."""
        if self._moving is not None:
            self._moving.cancel()
        for each in self.open:
            each.close()
