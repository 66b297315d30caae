"""The shared state of a chaos run: the cluster, and which nodes are affected by faults."""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from raft.client import RaftClient
from raft.errors import RaftError
from raft.tools.chaos.cluster import ChaosCluster
from raft.tools.chaos.mesh import Mesh

WATCH_SECONDS: Final = 0.2
LEADER_BIAS: Final = 0.4
"""The probability that a fault deliberately targets the current leader."""


class Nobody(Exception):
    """A fault is skipped, because no node is currently eligible for it."""


@define(eq=False)
class Stage:
    """The cluster that faults act on, with its links and the record of which nodes are affected.

    Attributes:
        cluster: the nodes.
        mesh: the links.
        client: a client that connects directly to the nodes, bypassing the proxies.
        unit_seconds: the election timeout T, which is the unit of fault durations.
        report: called with a message for each event.
        tally: the number of events of each kind.
        violations: a message for each violated guarantee.
        busy: the nodes that are reserved by a fault in progress.
        down: the nodes whose process was deliberately stopped, or has not been started yet.
        excused: the nodes that are allowed to exit, because of a disk or descriptor fault.
        damaged: the nodes that lost their data and have not rejoined yet, each with whether it has
            already been removed from the cluster.
        is_changing: whether a membership change is in progress.
    """

    reactor: Any
    cluster: ChaosCluster
    mesh: Mesh
    client: RaftClient
    unit_seconds: float
    report: Callable[[str], object]
    tally: Counter[str] = Factory(Counter)
    violations: list[str] = Factory(list)
    busy: set[str] = Factory(set)
    down: set[str] = Factory(set)
    excused: set[str] = Factory(set)
    damaged: dict[str, bool] = Factory(dict)
    is_changing: bool = False
    leader: str = ""
    _watching: Deferred[None] | None = None

    # -- Time ----------------------------------------------------------------------------------

    async def sleep(self, seconds: float) -> None:
        """Wait for `seconds`."""
        await deferLater(self.reactor, seconds)

    async def sleep_units(self, units: float) -> None:
        """Wait for a number of election timeouts."""
        await self.sleep(units * self.unit_seconds)

    def units(self, rng: random.Random, least: float = 0.5, most: float = 20.0) -> float:
        """Draw a duration in election timeouts, from a log-uniform distribution."""
        return math.exp(rng.uniform(math.log(least), math.log(most)))

    # -- Nodes ---------------------------------------------------------------------------------

    @property
    def free(self) -> list[str]:
        """The running nodes that are not reserved by a fault, down or damaged."""
        unable = self.busy | self.down | self.damaged.keys()
        return [id for id in self.cluster.running if id not in unable]

    @contextmanager
    def taken(self, rng: random.Random) -> Iterator[str]:
        """Yield the id of a random free node, and keep other faults from choosing it meanwhile.

        The leader is chosen more often than the others.

        Raises:
            Nobody: none is free.
        """
        free, wants_leader, place = self.free, rng.random() < LEADER_BIAS, rng.random()
        if not free:
            raise Nobody
        leads = wants_leader and self.leader in free
        id = self.leader if leads else free[int(place * len(free))]
        with self.held(id):
            yield id

    @contextmanager
    def held(self, *ids: str) -> Iterator[None]:
        """Reserve these nodes for the `with` block, so that other faults do not choose them."""
        self.busy.update(ids)
        try:
            yield
        finally:
            self.busy.difference_update(ids)

    # -- Actions -------------------------------------------------------------------------------

    def record(self, kind: str, text: str) -> None:
        """Count an event of this `kind`, and report its description."""
        self.tally[kind] += 1
        self.report(text)

    def violated(self, text: str) -> None:
        """Record and report a violated guarantee."""
        self.violations.append(text)
        self.report(f"VIOLATION: {text}")

    def kill(self, id: str) -> None:
        """Kill a node's process with SIGKILL, and mark the node as down."""
        self.down.add(id)
        self.cluster.kill(id)

    def start(self, id: str) -> None:
        """Start a node's process if it does not run."""
        self.cluster.node(id).start()
        self.down.discard(id)

    async def ended(self, id: str, seconds: float) -> int | None:
        """Wait until a node's process has ended; return its exit code, or None if it has not."""
        node = self.cluster.node(id)
        deadline = time.monotonic() + seconds
        while node.running and time.monotonic() < deadline:
            await self.sleep(0.05)
        return node.exit_code

    # -- Watching ------------------------------------------------------------------------------

    def watch(self) -> None:
        """Start a task that tracks the leader and restarts nodes that exit by themselves.

        Such an exit is a violation unless the node is `excused`. The task runs until
        `stop_watching`.
        """
        if self._watching is None:
            self._watching = Deferred.fromCoroutine(self._watch())

    def stop_watching(self) -> None:
        """Stop watching the nodes."""
        watching, self._watching = self._watching, None
        if watching is not None:
            watching.addErrback(lambda _: None)
            watching.cancel()

    async def _watch(self) -> None:
        while True:
            for id in list(self.cluster.nodes):
                self._restart_if_exited(id)
            for id in self.cluster.running:
                if id not in self.busy:
                    status = await self.cluster.status(id, 0.3)
                    if status is not None and status["role"] == "leader":
                        self.leader = id
            await self.sleep(WATCH_SECONDS)

    def _restart_if_exited(self, id: str) -> None:
        """Restart a node that has exited by itself, which is a violation unless it is excused."""
        node = self.cluster.nodes[id]
        if node.running or node.process is None or id in self.down:
            return
        lines = [line for line in node.log.splitlines() if line.startswith("raft: ")]
        said = lines[-1] if lines else node.log[-200:]
        if id in self.excused:
            self.record("ended by itself", f"{id} ended: {said}")
        else:
            self.violated(f"{id} ended by itself with code {node.exit_code}: {said}")
        node.start()

    async def settled(self, ids: list[str], seconds: float) -> bool:
        """Wait until these nodes answer, and return whether they did so in time."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            statuses = await self.cluster.statuses(ids)
            if all(statuses.values()):
                return True
            await self.sleep(0.1)
        return False

    async def members(self, seconds: float = 5.0) -> dict[str, bool] | None:
        """Return whether each member is a voter, by id, or None during a membership change.

        Raises:
            RaftError: no leader answered in time.
        """
        _, address = await self.client.leader(seconds)
        status: Any = await self.client.status(address or None, seconds)
        if status["joint"] or status["configuration_index"] > status["commit_index"]:
            return None
        return {member["id"]: member["voter"] for member in status["members"]}


async def tried(work: Any) -> bool:
    """Await `work`, and return True if it succeeded or False if it raised a `RaftError`."""
    try:
        await work
    except RaftError:
        return False
    return True
