"""Transfers the leadership away from a leader with a lasting fault, such as a full disk.

Such a leader still sends heartbeats, so no election would replace it. All nodes may have the same
fault, so the wait before a transfer doubles each time, which keeps the leadership from circling.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.logger import Logger, LogLevel

from raft.core.outputs import Role
from raft.errors import RaftError
from raft.node.context import NodeContext

_log = Logger()

FIRST_SECONDS: Final = 1.0
"""How long a leader initially waits for its fault to clear before it transfers leadership."""
LONGEST_SECONDS: Final = 300.0
"""The wait doubles with each transfer up to this limit, as other nodes may have the same fault."""
TRANSFER_SECONDS: Final = 3.0


@define(eq=False)
class UnfitLeader:
    """Transfers the leadership once `fault` has lasted. A node has one instance for each rule.

    Attributes:
        fault: returns why this node cannot serve as the leader, or "".
        can_lead: returns whether another voter can serve, according to its reports.
        transfer: transfers leadership to a node, with a timeout in seconds.
        first_seconds: how long the fault must last before the first transfer.
        is_urgent: whether clients suffer from the fault. If so, the node checks the fault after
            every turn, and logs the transfer as a warning.
    """

    context: NodeContext
    fault: Callable[[], str]
    can_lead: Callable[[str], bool]
    transfer: Callable[[str, float], Deferred[str]]
    first_seconds: float = FIRST_SECONDS
    is_urgent: bool = True
    _wait_seconds: float = Factory(lambda self: self.first_seconds, takes_self=True)
    _since: float | None = None
    """When the present wait began. It is None unless this node leads and has the fault."""
    _ended_at: float = 0.0
    _failed: set[str] = Factory(set)
    """The voters that have failed to take over, since the last success or full round."""

    @property
    def wait_seconds(self) -> float:
        """How long a fault must last before the next transfer."""
        return self._wait_seconds

    def update(self) -> None:
        """Transfer leadership if a fault has persisted. Call this at the end of a turn."""
        context, now = self.context, self.context.clock()
        if context.server.role is not Role.LEADER or not (fault := self.fault()):
            self._since = None
            # The other nodes may each lead for as long before this one's turn comes again.
            if now > self._ended_at + 2 * self._wait_seconds + LONGEST_SECONDS and not self.fault():
                self._wait_seconds = self.first_seconds
            return
        self._ended_at = now
        if self.is_urgent:
            context.turns.request_checks_by(now)
        if self._since is None:
            self._since = now
        elif now >= self._since + self._wait_seconds and (target := self._target()):
            self._since, self._wait_seconds = now, min(2 * self._wait_seconds, LONGEST_SECONDS)
            Deferred.fromCoroutine(self._transfer(fault, target))

    def _target(self) -> str | None:
        """Return the best connected voter that could serve clients as the leader, or None.

        One that has failed to take over is asked again only after all others. Equal ones come in
        cyclic order after this node, so that two with the same fault do not take turns for ever.
        """
        context = self.context
        others = context.server.configuration.voters - {context.id}
        voters = sorted(others, key=lambda id: (id < context.id, id))
        able = [id for id in voters if context.network.is_connected(id) and self.can_lead(id)]
        if self._failed.issuperset(able):
            self._failed.clear()
        return context.best_successor([id for id in able if id not in self._failed])

    async def _transfer(self, fault: str, target: str) -> None:
        id = self.context.id
        _log.emit(
            LogLevel.warn if self.is_urgent else LogLevel.info,
            "{id} is transferring the leadership to {target}, because {fault}",
            id=id,
            target=target,
            fault=fault,
        )
        try:
            await self.transfer(target, TRANSFER_SECONDS)
            self._failed.clear()
        except RaftError as error:
            self._failed.add(target)
            _log.info(
                "{id} remains the leader, because the leadership transfer failed: {error}",
                id=id,
                error=error,
            )
