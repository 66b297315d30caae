"""Random trouble for a simulated cluster: an application's commands, and all that befalls nodes."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

from raft.errors import RaftError, Refused, Timeout
from raft.testing.cluster.client import serving
from raft.testing.cluster.node import SimNode
from raft.testing.cluster.wire import Wire
from raft.testing.cluster.world import NeverHappened, Outcome

Commands = Callable[[random.Random], Any]
"""Makes a command, or a query, of what it draws."""

BURST: Final = (1, 1, 1, 4, 20)
"""How many commands are written at once."""

PAUSES_SECONDS: Final = (0.0, 0.0, 0.002, 0.01, 0.03, 0.2)
FAULTS: Final = {
    "write": 60,
    "read": 8,
    "crash": 4,
    "restart": 6,
    "partition": 2,
    "heal": 4,
    "drop": 1,
    "slow disk": 1,
    "snapshot": 6,
    "session": 4,
}
CALM_SECONDS: Final = 30.0
"""How long a healed cluster may take to serve, and to be of one state: 100 election timeouts."""


class StormyCluster(Protocol):
    """What a storm does to a cluster; see `raft.testing.SimCluster`."""

    ids: tuple[str, ...]
    rng: random.Random
    wire: Wire[SimNode]

    @property
    def up(self) -> tuple[str, ...]:
        """The nodes that run."""

    @property
    def version(self) -> int:
        """The version of the machine in force."""

    @property
    def versions(self) -> tuple[int, int]:
        """The oldest and the newest version that the machine can."""

    def write(self, command: object, timeout: float = ...) -> Any:
        """Write a command."""

    def read(self, query: object, timeout: float = ...) -> Any:
        """Ask a query."""

    def run(self, seconds: float) -> None:
        """Let time pass."""

    def settle(self, timeout: float = ...) -> None:
        """Wait until all nodes have the same state."""

    def crash(self, node: str | None) -> None:
        """Let a node lose its power."""

    def restart(self, node: str) -> None:
        """Start a node again."""

    def partition(self, *groups: str | Iterable[str]) -> None:
        """Cut groups of nodes off from each other."""

    def heal(self) -> None:
        """End all trouble of the network and the disks."""

    def drop(self, rate: float) -> None:
        """Lose messages."""

    def slow_disk(self, node: str | None, seconds: float) -> None:
        """Let each save take longer."""

    def switch(self, version: int | None = None, timeout: float = ...) -> None:
        """Let the machine's next version begin."""


class Storm:
    """What befalls one cluster."""

    def __init__(
        self, cluster: StormyCluster, commands: Commands, queries: Commands | None
    ) -> None:
        self.cluster, self.commands, self.queries = cluster, commands, queries
        self.rng = cluster.rng
        self.counts: Counter[str] = Counter()
        self._first_version = cluster.version

    def upgrade(self, part: float) -> None:
        """Let the machine be of the version that is due when this `part` of the storm is over."""
        before, newest = self.cluster.version, self.cluster.versions[1]
        due = self._first_version + int(part * (newest - self._first_version + 1))
        if due > before and (leader := serving(self.cluster.wire)) is not None:
            leader.switch(due)
            self.counts["switch"] += 1

    def blow(self) -> None:
        """Let one thing happen, and a little time pass."""
        (what,) = self.rng.choices(tuple(FAULTS), tuple(FAULTS.values()))
        if getattr(self, f"_{what.replace(' ', '_')}")():
            self.counts[what] += 1
        self.cluster.run(self.rng.choice(PAUSES_SECONDS))

    def _some_node(self) -> SimNode | None:
        """Return a node that runs, the leader more often than not."""
        leader = serving(self.cluster.wire)
        if leader is not None and self.rng.random() < 0.7:
            return leader
        up = self.cluster.up
        return self.cluster.wire.nodes[self.rng.choice(up)] if up else None

    def _write(self) -> bool:
        node = self._some_node()
        if node is None:
            return False
        for _ in range(self.rng.choice(BURST)):
            node.write(self.commands(self.rng), self.rng.choice((0.1, 1.0, 5.0)))
        return True

    def _session(self) -> bool:
        """Write within a session: what is sent again takes effect once."""
        return self._tried(lambda: self.cluster.write(self.commands(self.rng), 0.5))

    def _read(self) -> bool:
        if self.queries is None:
            return False
        return self._tried(lambda: self.cluster.read(self.queries(self.rng), 0.5))  # type: ignore[misc]

    def _tried(self, call: Callable[[], object]) -> bool:
        try:
            call()
        except Refused:
            return True
        except RaftError:
            return False
        return True

    def _crash(self) -> bool:
        node = self._some_node()
        if node is None:
            return False
        self.cluster.crash(node.id)
        return True

    def _restart(self) -> bool:
        down = [id for id in self.cluster.ids if id not in self.cluster.up]
        if not down:
            return False
        self.cluster.restart(self.rng.choice(down))
        return True

    def _partition(self) -> bool:
        ids = self.cluster.ids
        self.cluster.partition(self.rng.sample(ids, self.rng.randint(1, max(1, len(ids) // 2))))
        return True

    def _heal(self) -> bool:
        self.cluster.heal()
        return True

    def _drop(self) -> bool:
        self.cluster.drop(self.rng.choice((0.05, 0.3)))
        return True

    def _slow_disk(self) -> bool:
        node = self._some_node()
        if node is None:
            return False
        self.cluster.slow_disk(node.id, 0.1)
        return True

    def _snapshot(self) -> bool:
        node = self._some_node()
        if node is None:
            return False
        Outcome(node.snapshots.take())
        return True

    def calm(self) -> None:
        """Heal all, start all, and wait until a write is answered and all nodes have it.

        Raises:
            NeverHappened: that took too long.
        """
        cluster = self.cluster
        cluster.heal()
        for id in cluster.ids:
            if id not in cluster.up:
                cluster.restart(id)
        if cluster.version < cluster.versions[1]:
            cluster.switch(timeout=CALM_SECONDS)
        try:
            cluster.write(self.commands(self.rng), CALM_SECONDS)
        except Refused:
            # The machine has answered.
            pass
        except Timeout as timeout:
            raise NeverHappened(f"the healed cluster took no write: {timeout}") from timeout
        cluster.settle(CALM_SECONDS)
