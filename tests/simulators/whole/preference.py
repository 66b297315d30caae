"""L7: once the faults have ended, the healthy voter with the highest priority comes to lead.

A leader that an operator has chosen stays instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from tests.simulators.whole.host import Host
from tests.simulators.whole.world import World

SETTLE_SECONDS: Final = 45.0
"""Enough for a transfer through each of the three higher priorities, each after two backoffs."""
POLL_SECONDS: Final = 0.1


@define(eq=False)
class Preference:
    """Waits until the right voter leads one world.

    Attributes:
        healthy: who has lost nothing.
        violated: ends the run by a rule and a reason.
    """

    world: World
    healthy: list[Host]
    violated: Callable[[str, str], None]

    def run(self) -> None:
        """Await that leader, if the world has priorities."""
        world, begun = self.world, self.world.timeline.now
        while world.swarm.priorities and (reason := self._unsettled()):
            if world.timeline.now - begun > SETTLE_SECONDS:
                self.violated("L7", f"after {SETTLE_SECONDS} s, {reason}")
            world.run(POLL_SECONDS)

    def _unsettled(self) -> str:
        world = self.world
        leader = world.agreed_leader(self.healthy)
        if leader is None or leader.service is None:
            return "there is no leader"
        if leader.server.current_term in world.chosen_terms:
            return ""
        priorities = dict(zip(world.hosts, world.swarm.priorities, strict=True))
        voters = leader.server.configuration.voters
        best = max((priorities[host.id] for host in self.healthy if host.id in voters), default=0)
        if priorities[leader.id] >= best:
            return ""
        return f"{leader.id} leads with {priorities}: {leader.service.status()['preference']}"
