"""Random fault injection for a `SimCluster`, interleaved with an application's commands."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

from raft.errors import RaftError, Refused, ResultDropped, Timeout
from raft.testing.cluster.client import serving
from raft.testing.cluster.node import SimNode
from raft.testing.cluster.wire import Wire
from raft.testing.cluster.world import NeverHappened, Outcome

Commands = Callable[[random.Random], Any]
"""A function that generates a command or a query from a random number generator."""

BURST: Final = (1, 1, 1, 4, 20)
"""The choices for the number of commands that are written at once."""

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
RECOVERY_SECONDS: Final = 30.0
"""How long a healed cluster may take to serve requests and converge: 100 election timeouts."""


class FaultTarget(Protocol):
    """The methods of `raft.testing.SimCluster` that fault injection uses."""

    ids: tuple[str, ...]
    rng: random.Random
    wire: Wire[SimNode]

    @property
    def up(self) -> tuple[str, ...]:
        """The ids of the running nodes."""

    @property
    def version(self) -> int:
        """The active state machine version."""

    @property
    def versions(self) -> tuple[int, int]:
        """The oldest and the newest version that the state machine supports."""

    def write(self, command: object, timeout: float = ...) -> Any:
        """Write a command."""

    def read(self, query: object, timeout: float = ...) -> Any:
        """Run a query."""

    def run(self, seconds: float) -> None:
        """Advance simulated time."""

    def settle(self, timeout: float = ...) -> None:
        """Advance time until all running nodes have applied the same entries."""

    def crash(self, node: str | None) -> None:
        """Simulate a power failure of a node."""

    def restart(self, node: str) -> None:
        """Start a node again."""

    def partition(self, *groups: str | Iterable[str]) -> None:
        """Partition groups of nodes from each other."""

    def heal(self) -> None:
        """End all partitions and message loss."""

    def drop(self, rate: float) -> None:
        """Drop each message with probability `rate`."""

    def slow_disk(self, node: str | None, seconds: float) -> None:
        """Make each fsync of a node take up to `seconds`.

        Raises:
            BadConfiguration: `node` is None or is not running.
        """

    def switch(self, version: int | None = None, timeout: float = ...) -> None:
        """Switch to another state machine version."""


class FaultInjector:
    """One run of random requests and faults against a cluster."""

    def __init__(self, cluster: FaultTarget, commands: Commands, queries: Commands | None) -> None:
        self.cluster, self.commands, self.queries = cluster, commands, queries
        self.rng = cluster.rng
        self.counts: Counter[str] = Counter()
        self._first_version = cluster.version

    def upgrade(self, part: float) -> None:
        """Propose the next state machine version if it is due at the fraction `part` of the run.

        The versions are spread evenly over the run. Nothing happens without a leader.
        """
        before, newest = self.cluster.version, self.cluster.versions[1]
        due = self._first_version + int(part * (newest - self._first_version + 1))
        if due > before and (leader := serving(self.cluster.wire)) is not None:
            leader.switch(due)
            self.counts["switch"] += 1

    def step(self) -> None:
        """Perform one random action, and then advance time a little."""
        (what,) = self.rng.choices(tuple(FAULTS), tuple(FAULTS.values()))
        if getattr(self, f"_{what.replace(' ', '_')}")():
            self.counts[what] += 1
        self.cluster.run(self.rng.choice(PAUSES_SECONDS))

    def _some_node(self) -> SimNode | None:
        """Return a random running node, preferring the leader."""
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
        """Write a command within a session, so that retries apply it only once."""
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

    def recover(self) -> None:
        """Heal the network, restart all nodes, and wait until a new write has reached them all.

        Raises:
            NeverHappened: the cluster did not recover in time.
        """
        cluster = self.cluster
        cluster.heal()
        for id in cluster.ids:
            if id not in cluster.up:
                cluster.restart(id)
        if cluster.version < cluster.versions[1]:
            cluster.switch(timeout=RECOVERY_SECONDS)
        try:
            cluster.write(self.commands(self.rng), RECOVERY_SECONDS)
        except (Refused, ResultDropped):
            # These are answers too, so the cluster is serving.
            pass
        except Timeout as timeout:
            raise NeverHappened(
                f"the cluster accepted no write after it was healed: {timeout}"
            ) from timeout
        cluster.settle(RECOVERY_SECONDS)
