"""L7: once the faults have ended, the healthy voter with the highest priority comes to lead.

A leader that an operator has chosen stays instead.

L8: if the best voter then comes back with a defect, the leadership settles on another one, which
serves. It returns once the defect has ended.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from tests.simulators.whole.defects import CLOSED_PORT, set_defect
from tests.simulators.whole.host import Host
from tests.simulators.whole.world import World

SETTLE_SECONDS: Final = 45.0
"""Enough for a transfer through each of the three higher priorities, each after two backoffs."""
POLL_SECONDS: Final = 0.1
DEFECT_SECONDS: Final = 15.0
"""Longer than the wait before a leader's second transfer to the same voter."""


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
        """Await that leader, if the world has priorities, and then try the world's defect."""
        if self.world.swarm.priorities:
            self._await(self._unsettled, "L7")
            self._try_defect()

    def _await(self, unsettled: Callable[[], str], rule: str) -> None:
        world, begun = self.world, self.world.timeline.now
        while reason := unsettled():
            if world.timeline.now - begun > SETTLE_SECONDS:
                self.violated(rule, f"after {SETTLE_SECONDS} s, {reason}")
            world.run(POLL_SECONDS)

    def _try_defect(self) -> None:
        world, kind = self.world, self.world.swarm.defect
        best, voters = world.agreed_leader(self.healthy), world.configuration().voters
        others = [host for host in self.healthy if host.id in voters and host is not best]
        # The others must be a majority, also of the clocks, with one to spare for a witness.
        if not kind or best is None or len(others) < 2 or len(others) + 1 < len(voters):
            return
        world.log("world", f"gives {best.id} a lasting defect: {kind}")
        world.fired[f"lasting {kind}"] += 1
        if kind != CLOSED_PORT:
            best.kill()
            self._await(lambda: self._unserved(others), "L8")
        # The leader must reach the defective voter, or it would be an ordinary partition.
        other = next(host for host in others if host is not world.agreed_leader(others))
        set_defect(world, best, kind, other, True)
        best.start()
        self._await(lambda: self._unserved(others), "L8")
        end = world.timeline.now + DEFECT_SECONDS
        while world.timeline.now < end:
            world.run(POLL_SECONDS)
            if best in world.leaders():
                self.violated("L8", f"{best.id} leads despite its defect: {kind}")
        set_defect(world, best, kind, other, False)
        self._await(self._unsettled, "L8")

    def _unserved(self, sound: list[Host]) -> str:
        """Return why none of `sound` leads. Meanwhile a client keeps asking, as it would."""
        world = self.world
        if world.agreed_leader(sound) is not None:
            return ""
        client = world.clients[-1]
        if client.process is not None and not client.open:
            client.process.enter(client.ask, ["get", 1], 2.0)
        return "no voter without the defect leads"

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
