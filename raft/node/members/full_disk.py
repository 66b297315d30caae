"""A leader whose disk is full takes no writes: it hands the lead to a node that may have room."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core.outputs import Role
from raft.errors import RaftError
from raft.node.context import NodeContext

_log = Logger()

FIRST_SECONDS: Final = 1.0
"""How long a leader waits for room before it hands the lead on."""
LONGEST_SECONDS: Final = 300.0
"""It waits twice as long each time that the lead comes back, up to this: all disks may be full."""
HANDOVER_SECONDS: Final = 3.0


@define(eq=False)
class FullDisk:
    """Watches the disk of one node while that leads."""

    context: NodeContext
    hand_over: Callable[[str, float], Deferred[str]]
    """Hands the leadership to a server within some seconds."""
    _patience_seconds: float = FIRST_SECONDS
    _hands_over_at: float | None = None
    _tried: str = ""

    def follow(self) -> None:
        """At the end of a turn: hand the lead on if the disk has been full for long."""
        context = self.context
        if context.storage.full:
            context.turns.review_by(context.clock())
        if not context.storage.full:
            self._patience_seconds, self._hands_over_at = FIRST_SECONDS, None
        elif context.server.role is not Role.LEADER:
            self._hands_over_at = None
        elif self._hands_over_at is None:
            self._hands_over_at = context.clock() + self._patience_seconds
        elif context.clock() >= self._hands_over_at:
            self._patience_seconds = min(2 * self._patience_seconds, LONGEST_SECONDS)
            self._hands_over_at = context.clock() + self._patience_seconds
            Deferred.fromCoroutine(self._hand_over())

    def heir(self) -> str | None:
        """Return the connected voter behind this one, or behind one that did not take over.

        No node knows whether another's disk is full: so the lead comes to all of them in turn.
        """
        context = self.context
        voters = sorted(context.server.configuration.voters - {context.id})
        near = [voter for voter in voters if context.network.is_connected(voter)]
        after = self._tried or context.id
        return next((voter for voter in near if voter > after), near[0] if near else None)

    async def _hand_over(self) -> None:
        context, heir = self.context, self.heir()
        if heir is None:
            return
        _log.warn(
            "{id} leads and has no room in {directory}: it hands the lead to {heir}",
            id=context.id,
            directory=context.settings.data_directory,
            heir=heir,
        )
        try:
            await self.hand_over(heir, HANDOVER_SECONDS)
            self._tried = ""
        except RaftError as error:
            self._tried = heir
            _log.info("{id} leads on with a full disk: {error}", id=context.id, error=error)
