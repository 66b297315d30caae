"""Writes to peers from another thread, while the reactor's thread is blocked elsewhere."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import Factory, define

from raft.core.messages import Message
from raft.transport.peer.link import PeerLink
from raft.transport.peer.outgoing import Outgoing


@define(eq=False)
class StalledWrites:
    """Sends over existing peer connections, and drops messages for peers that have no usable one.

    The caller must ensure that the reactor's thread uses no connection during `send`, `report` and
    `flush`, and that it calls `end` before it does so again.
    """

    links: Mapping[str, PeerLink]
    _waiting: set[Outgoing] = Factory(set)
    """The connections with bytes that no socket has taken yet."""

    def send(self, peer: str, message: Message) -> None:
        """Queue `message` for `flush`."""
        if (connection := self._usable(peer)) is not None and connection.send(message, b"", None):
            self._waiting.add(connection)

    def report(self, content: bytes) -> None:
        """Queue a `Report` for all peers that support reports."""
        for connection in map(self._usable, self.links):
            if connection is not None and connection.answer and connection.answer.reports:
                connection.send_report(content)
                self._waiting.add(connection)

    def _usable(self, peer: str) -> Outgoing | None:
        connection = self.links[peer].ready if peer in self.links else None
        return connection if connection and connection.can_flush_while_stalled else None

    def flush(self) -> bool:
        """Write as much as the sockets accept; return whether any bytes remain unsent."""
        self._waiting = {each for each in self._waiting if not each.flush_while_stalled()}
        return bool(self._waiting)

    def end(self) -> None:
        """Let the reactor write what is left. Call it in the reactor's thread."""
        waiting, self._waiting = self._waiting, set()
        for connection in waiting:
            connection.resume_writing()
