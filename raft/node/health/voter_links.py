"""Detects a partial partition: a voter that is up, but is not connected with this node both ways.

Suppose that two followers each reach the leader, but not each other. Writes still work, but if the
leader stopped, neither could get the other's vote. This happens after a restart, while the other
voter's DNS cache still has the node's old address. So a restarted node is not ready until it is
connected, which pauses a rolling deploy.
"""

from __future__ import annotations

from typing import Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.node.context import NodeContext
from raft.node.reports import MISSED, Reports

_log = Logger()

AWAIT_SECONDS: Final = 60.0
"""How long after its start a node waits for such voters. DNS caches usually expire within 30 s."""


@define(eq=False)
class VoterLinks:
    """Tracks which other voters this node has both an outgoing and an incoming connection with."""

    context: NodeContext
    reports: Reports
    _await_until: float | None = Factory(
        lambda self: self.context.clock() + AWAIT_SECONDS, takes_self=True
    )
    """None once the wait is over. It never resumes, or a fault would make serving nodes unready."""
    _linked_tick: dict[str, int] = Factory(dict)
    """The last check at which each voter was connected in both directions."""

    def _missing(self) -> list[str]:
        server, network = self.context.server, self.reports.network
        callers, led = network.callers(), self.reports.of_leader() or self.reports.last_led
        leader = network.handshake_of(server.leader_id or "")
        has_reports = self.context.settings.reports and (leader is None or leader.reports)
        found = []
        for id in sorted(server.configuration.voters - {server.id}) if server.is_voter else ():
            directions = network.is_connected(id) + (id in callers)
            # Without any connection, only the leader can tell a dead voter from a broken link.
            is_up = bool(directions) or (id in led.behind if led else has_reports)
            if directions < 2 and is_up and not (led and id in led.away):
                found.append(id)
        return found

    def check(self) -> None:
        """Record which voters are connected. Call this once per second."""
        network = self.reports.network
        for id in filter(network.is_connected, network.callers()):
            self._linked_tick[id] = self.reports.ticks
        if self._await_until is None or self.context.server.leader_id is None:
            return
        if (missing := self._missing()) and self.context.clock() < self._await_until:
            return
        self._await_until = None
        if missing:
            _log.warn(
                "{id} is still not connected with {missing} in both directions, and does not wait "
                "for that any longer. Writes may stop if the leader does; check the network and "
                "the peer addresses before you restart another node",
                id=self.context.id,
                missing=", ".join(missing),
            )

    def obstacle(self) -> str:
        """Return why this node would leave a voter without a leader, or ""."""
        # The leader takes a few seconds to report that a voter has died.
        since = self.reports.ticks - MISSED
        return _clause([id for id in self._missing() if self._linked_tick.get(id, since) <= since])

    def unready(self) -> str:
        """Return why no other node should be stopped yet after this one's start, or ""."""
        is_over = self._await_until is None or self.context.clock() >= self._await_until
        return "" if is_over else _clause(self._missing())


def _clause(ids: list[str]) -> str:
    return f"it is not connected with {', '.join(ids)} in both directions" if ids else ""
