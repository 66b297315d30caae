"""The part of a node that transfers its leadership; see `raft.node.succession`."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core import outputs as out
from raft.errors import (
    RaftError,
)
from raft.node.children import STOP_SECONDS
from raft.node.members.transfer import transfer_leadership
from raft.node.parts.health import Health
from raft.node.parts.shared import Shared
from raft.node.succession.lagging_leader import LaggingLeader
from raft.node.succession.preferred_leader import PreferredLeader
from raft.node.succession.slow_leader import SlowLeader
from raft.node.succession.successors import Successors
from raft.node.succession.unfit_leader import UnfitLeader
from raft.node.upgrades.policy import UpgradePolicy

_log = Logger()


class Succession:
    """Transfers the leadership on request, at a stop, or to a node that would serve better."""

    def __init__(
        self,
        shared: Shared,
        health: Health,
        upgrades: UpgradePolicy,
        last_reported: Callable[[], int],
    ) -> None:
        """Set up the rules. `last_reported` is that of `Applying`."""
        context, reports, outages = shared.context, shared.reports, health.outages
        self._context, self._pending = context, shared.replication.pending
        self._waiters, self._children = shared.basics.waiters, shared.basics.children
        self.successors = successors = Successors(context, reports, outages, upgrades)
        # Cycle: `Successors` reads the context, through which every `UnfitLeader` finds its target.
        context.best_successor = successors.best

        transfer = self.transfer_leadership
        self.slow_leader = SlowLeader(context, health.measurements, successors, transfer)
        self.unfit_leader = UnfitLeader(context, outages.own_fault, outages.can_lead, transfer)
        lagging = LaggingLeader(context, self._pending, outages, transfer, last_reported)
        self.lagging_leader = UnfitLeader(
            context, lagging.fault, lagging.can_lead, lagging.transfer
        )
        self.preferred_leader = PreferredLeader(
            context,
            shared.basics.serving,
            reports,
            successors,
            health.links,
            upgrades,
            self.transfer_by_priority,
        )

    def transfer_leadership(
        self, target: str | None, seconds: float, transfer_targets: Sequence[str] = ()
    ) -> Deferred[str]:
        """Transfer leadership, and fire with the new leader's id.

        The new leader is `target`, or the best successor if that is None. If `transfer_targets`
        are given, the transfer fails as soon as none of them is connected.
        """
        if target is None:
            target = self.successors.for_handover()
        core = self._pending.core
        return transfer_leadership(
            self._context, core, self._waiters, target, seconds, transfer_targets
        )

    def transfer_by_request(self, target: str | None, seconds: float) -> Deferred[str]:
        """Transfer leadership for an operator, whose choice outweighs the priorities."""
        gives_back = target is None and self.preferred_leader.is_chosen
        others = self._context.server.configuration.voters - {self._context.id}
        deadline = self._context.clock() + seconds
        if others if target is None else target in others:
            transferred = self._children.before(
                lambda: self.transfer_leadership(target, deadline - self._context.clock()),
                seconds / 2,
            )
        else:
            # It is refused or changes nothing, so the children go on.
            transferred = self.transfer_leadership(target, seconds)
        return transferred if gives_back else transferred.addCallback(self.preferred_leader.keep)

    def transfer_by_priority(self, target: str, seconds: float) -> Deferred[str]:
        """Transfer leadership to a voter with a higher priority."""
        return self._children.before(
            lambda: self.transfer_leadership(target, seconds), STOP_SECONDS
        )

    def run_checks(self) -> None:
        """Begin a transfer that is due. Faults come first, also those of a `Durable` class."""
        self.unfit_leader.update()
        self.lagging_leader.update()
        self._context.extension.run_checks()
        self.preferred_leader.update()

    async def stop(self, seconds: float) -> None:
        """On a leader, try for `seconds` to transfer the leadership to a connected voter."""
        context, server = self._context, self._context.server
        targets = list(filter(context.network.is_connected, server.configuration.voters))
        if context.turns.is_open and server.role is out.Role.LEADER and targets:
            try:
                await self.transfer_leadership(None, seconds, targets)
            except RaftError as error:
                _log.info(
                    "{id} is stopping without transferring leadership: {error}",
                    id=context.id,
                    error=error,
                )
