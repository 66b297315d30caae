"""A chaos run: phases of fault injection, each followed by healing and checks.

A bug is therefore detected in the phase that triggered it. Each phase has its own key prefix, which
keeps the histories short.
"""

from __future__ import annotations

import itertools
import random
import time
from collections import Counter
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final

from attrs import Factory, define, frozen
from twisted.internet.defer import DeferredList
from twisted.internet.task import LoopingCall

from raft.client import RaftClient
from raft.errors import CommandError, CommandFailed, RaftError, ResultDropped
from raft.interfaces import Value
from raft.runtime.defaults import HIGHEST_PRIORITY, PRIORITY
from raft.tools.chaos.changes import reconcile
from raft.tools.chaos.clients import KEYS, ClientGroup, ClientRecords
from raft.tools.chaos.cluster import ChaosCluster, Template
from raft.tools.chaos.direct import DirectReader
from raft.tools.chaos.mesh import Mesh
from raft.tools.chaos.processes import all_started
from raft.tools.chaos.stage import Stage
from raft.tools.chaos.storm import FaultSchedule
from raft.tools.chaos.verdict import (
    Logs,
    checked,
    descriptors_are_few,
    equal,
    found_under,
    idle,
    kept,
    resident_bytes,
)

HEALING_SECONDS: Final = 30.0
HEALING_UNITS: Final = 40.0
"""A healed cluster must accept a write within HEALING_SECONDS or this many T, if that is longer."""

EQUAL_SECONDS: Final = 60.0
START_SECONDS: Final = 60.0
BATCH: Final = 200
YOUNG_SECONDS: Final = 30.0
OLD_SECONDS: Final = 60.0
MEMORY_SECONDS: Final = 5.0
"""The interval between two samples of the nodes' memory."""
KEPT_KEYS: Final = 100
"""The number of keys of each phase's ledger that must still be there at the very end."""


@frozen
class ChaosPlan:
    """The parameters of a chaos run.

    Attributes:
        seconds: the total duration of fault injection.
        phase_seconds: the duration of fault injection in one phase.
        seed: the seed of all random choices.
        nodes: the number of nodes.
        clients: the number of clients, at most 8.
        faults: the names of the faults to inject, or empty for all.
        mean_seconds: the mean time between two faults.
        small_disks: whether small file systems may be mounted.
        generator: makes commands for a custom state machine. None means the key-value store.
    """

    seconds: float
    phase_seconds: float = 40.0
    seed: int = 0
    nodes: int = 3
    clients: int = 6
    faults: Collection[str] = ()
    mean_seconds: float = 1.0
    small_disks: bool = True
    generator: Callable[[random.Random], Value] | None = None

    def priority(self, id: str) -> int:
        """Draw the priority of node `id`. With an even seed, all nodes have the default."""
        rng = random.Random(f"{self.seed}/priority/{id}")
        return rng.choice((0, PRIORITY, 80, HIGHEST_PRIORITY)) if self.seed % 2 else PRIORITY


@define
class ChaosResult:
    """The result of a chaos run.

    Attributes:
        seed: the run's seed.
        violations: a message for each violated guarantee. It is empty if the run passed.
        undecided: the histories whose linearizability check ran out of time.
        faults: the number of injected faults of each kind.
        outcomes: the number of operations with each outcome.
        judged: the number of operations that were checked for linearizability.
        phases: the number of phases.
        longest_seconds: the longest time in which no write was acknowledged.
        healing_seconds: the longest time from healing to a fresh write.
        memory_slope: the growth of the nodes' resident bytes per hour, or None if unknown.
    """

    seed: int
    violations: list[str] = Factory(list)
    undecided: list[str] = Factory(list)
    faults: Counter[str] = Factory(Counter)
    outcomes: Counter[str] = Factory(Counter)
    judged: int = 0
    phases: int = 0
    longest_seconds: float = 0.0
    healing_seconds: float = 0.0
    memory_slope: float | None = None


class Run:
    """One run, in a directory of its own."""

    def __init__(
        self,
        reactor: Any,
        directory: Path,
        plan: ChaosPlan,
        template: Template,
        report: Callable[[str], object],
    ) -> None:
        """Write the nodes' files into `directory`, without starting the nodes."""
        self.directory = directory
        self.plan = plan
        self.outcome = ChaosResult(plan.seed)
        self.reactor = reactor
        self._report = report
        directory.mkdir(parents=True, exist_ok=True)
        self._began = time.monotonic()
        self._events = (directory / "events.log").open("a", buffering=1)
        self._mesh = Mesh(reactor)
        self._cluster = ChaosCluster(
            directory, plan.nodes, self._mesh, template, reactor, plan.small_disks, plan.priority
        )
        self._client: RaftClient = self._cluster.client(timeout_seconds=10.0, sessions=False)
        self.stage = Stage(
            reactor,
            self._cluster,
            self._mesh,
            self._client,
            template.election_timeout_seconds,
            self._log_event,
        )
        self.outcome.violations = self.stage.violations
        self.outcome.faults = self.stage.tally
        self._leases = bool(template.settings.get("clock_drift"))
        self._logs = Logs()
        self._sampling: LoopingCall | None = None
        self._memory: dict[int, list[tuple[float, int]]] = {}
        self._ledgers: list[ClientRecords] = []
        self._asked: Counter[str] = Counter()
        self._rejection = ""
        self._done: Counter[str] = Counter()

    def _log_event(self, text: str) -> None:
        self._events.write(f"{time.monotonic() - self._began:9.3f} {text}\n")
        self._report(text)

    async def run(self) -> ChaosResult:
        """Run all phases, stop every process that was started, and return the result.

        Raises:
            RaftError: the cluster could not be started.
        """
        try:
            await self.start()
            left = self.plan.seconds
            while left > 0 and not self.outcome.violations:
                self.outcome.phases += 1
                await self._phase(min(left, self.plan.phase_seconds))
                left -= self.plan.phase_seconds
            for text in idle(self._asked, self._done):
                self.stage.violated(text)
            if not self.outcome.outcomes["ok"]:
                cause = self._rejection and f"; the state machine answers: {self._rejection}"
                self.stage.violated(f"no client operation succeeded, so nothing was tested{cause}")
            if not self.outcome.violations and self.plan.generator is None:
                await self._check_kept_keys()
        finally:
            await self.end()
        return self.outcome

    async def start(self) -> None:
        """Start the nodes and wait for a leader; then restart nodes that exit, and sample memory.

        Raises:
            RaftError: there is no leader in time.
        """
        await self._cluster.start(START_SECONDS)
        self.stage.watch()
        self._sampling = LoopingCall(self._sample_memory)
        self._sampling.start(MEMORY_SECONDS)

    async def _check_kept_keys(self) -> None:
        """Check at the end of the run that the keys kept from earlier phases are still there."""
        for records in self._ledgers:
            found = await found_under(self._client, records.prefix)
            for text in records.lost(found):
                self.stage.violated(text)

    async def end(self) -> None:
        """Stop the nodes, the proxies and the client."""
        self.stage.stop_watching()
        if self._sampling is not None and self._sampling.running:
            self._sampling.stop()
        self.outcome.memory_slope = slope(list(self._memory.values()))
        await self._client.close()
        await self._cluster.stop()
        await self._mesh.close()
        self._cluster.destroy()
        self._events.close()

    # -- A phase ---------------------------------------------------------------------------------

    async def _phase(self, seconds: float) -> None:
        number = self.outcome.phases
        client_group, records, history = self.client_group(f"p{number}")
        self._log_event(f"phase {number}: injecting faults for {seconds:.0f} s")
        reader = self.direct_reader(records, history)
        client_group.start(self.reactor)
        try:
            seed = f"{self.plan.seed} {number}"
            schedule = FaultSchedule(self.stage, seed, self.plan.faults, self.plan.mean_seconds)
            await schedule.inject(seconds)
            await self.heal(records.phase)
        finally:
            if reader is not None:
                reader.stop()
            await client_group.stop()
        await self.check_phase(records, history)

    def client_group(self, phase: str) -> tuple[ClientGroup, ClientRecords, Path]:
        """Return the clients of a phase, the record of their answers, and their history file."""
        records = ClientRecords(phase, self.directory / f"{phase}.acknowledged")
        history = self.directory / f"{phase}.history.jsonl"
        client_group = ClientGroup(
            self._cluster.outside_client,
            self._cluster.proxy_addresses,
            self.plan.clients,
            records,
            history,
            random.Random(f"{self.plan.seed} {phase}"),
            self._leases,
            self.plan.generator,
        )
        return client_group, records, history

    def direct_reader(self, records: ClientRecords, history: Path) -> DirectReader | None:
        """Start and return a `DirectReader`, or return None for a custom state machine."""
        if self.plan.generator is not None:
            return None
        key = f"{records.phase}/{KEYS[0]}"
        reader = DirectReader(self.reactor, lambda: self._cluster.proxy_addresses, key, history)
        reader.start()
        return reader

    async def heal(self, phase: str) -> None:
        """Heal the network, start all nodes, and check that a new write succeeds in time.

        The cluster's membership is then restored to its planned size. Failures are recorded as
        violations.
        """
        stage = self.stage
        self._log_event("healing")
        self._mesh.heal()
        began = time.monotonic()
        bound = max(HEALING_SECONDS, HEALING_UNITS * stage.unit_seconds)
        if not await all_started(stage, bound):
            stage.violated(f"not all nodes answer {bound:.0f} s after everything was healed")
        left = max(1.0, began + bound - time.monotonic())
        try:
            await self._fresh_write(phase, left)
        except RaftError as error:
            stage.violated(
                f"no write succeeded within {bound:.0f} s after everything was healed: {error!r}"
            )
            return
        took = time.monotonic() - began
        self.outcome.healing_seconds = max(self.outcome.healing_seconds, took)
        self._log_event(f"the first write succeeded {took:.2f} s after healing")
        try:
            await reconcile(stage, self.plan.nodes)
        except RaftError as error:
            stage.violated(f"the membership could not be restored: {error!r}")

    async def _fresh_write(self, phase: str, seconds: float) -> None:
        generator, rng = self.plan.generator, random.Random(phase)
        command = ["set", f"{phase}/healed", 1] if generator is None else generator(rng)
        try:
            await self._client.write(command, seconds)
        except (CommandError, CommandFailed, ResultDropped):
            # The command was committed and applied, whatever its result.
            pass

    async def check_phase(self, records: ClientRecords, history: Path) -> None:
        """Check the cluster against all answers that the clients received in this phase.

        Violations are recorded, and the phase's counts are added to the result. If there is no
        violation, most of the phase's keys are deleted.
        """
        violations = list(records.violations)
        violations += await equal(self.stage, EQUAL_SECONDS)
        if self.plan.generator is None:
            violations += await kept(self._client, records)
            violations += await self._check_history(history)
        violations += await descriptors_are_few(self.stage)
        nodes = [*self._cluster.nodes.values(), *self._cluster.retired]
        violations += self._logs.complaints(nodes)
        for text in violations:
            self.stage.violated(text)
        self.outcome.outcomes += records.outcomes
        self._asked += records.asked
        self._rejection = records.rejection or self._rejection
        self._done += records.done
        self.outcome.longest_seconds = max(self.outcome.longest_seconds, records.longest_seconds)
        if not self.stage.violations:
            await self._thin_out(records)

    async def _check_history(self, history: Path) -> list[str]:
        """Check a history file for linearizability, and return a list of violations.

        The file is deleted if it is linearizable. An undecided check is recorded, but is not a
        violation.
        """
        history_check = await checked(history, history.with_suffix(".svg"))
        self._log_event(
            f"history of {history_check.operations} operations: {history_check.verdict}"
        )
        self.outcome.judged += history_check.operations
        if history_check.verdict == "unknown":
            self.outcome.undecided.append(f"{history}: {history_check.text}")
        elif history_check.verdict != "linearizable":
            return [f"{history.name} is {history_check.verdict}: {history_check.text}"]
        else:
            history.unlink(missing_ok=True)
        return []

    async def _thin_out(self, records: ClientRecords) -> None:
        """Delete the keys that a phase wrote to detect lost writes, except for `KEPT_KEYS` of them.

        This keeps the state small. The remaining keys are checked again at the end of the run.
        """
        gone = [*list(records.acknowledged)[KEPT_KEYS:], *records.unknown, *records.refused]
        for start in range(0, len(gone), BATCH):
            deleting = [self._client.write(["delete", key]) for key in gone[start : start + BATCH]]
            await DeferredList(deleting, consumeErrors=True)
        records.acknowledged = dict(itertools.islice(records.acknowledged.items(), KEPT_KEYS))
        records.path.unlink(missing_ok=True)
        self._ledgers.append(records)

    def _sample_memory(self) -> None:
        now = time.monotonic()
        for node in self._cluster.nodes.values():
            if node.running and node.process is not None:
                pid = node.process.pid
                self._memory.setdefault(pid, []).append((now, resident_bytes(pid)))


def slope(samples: list[list[tuple[float, int]]]) -> float | None:
    """Return the memory growth in bytes per hour, fitted to the processes that ran long enough.

    Each process is compared only with itself, and its first half minute is ignored, because a new
    process is small and most processes are short-lived.
    """
    above = below = 0.0
    for seen in samples:
        each = [(when, size) for when, size in seen if when >= seen[0][0] + YOUNG_SECONDS]
        if len(each) >= 2 and each[-1][0] - each[0][0] >= OLD_SECONDS:
            mean = sum(when for when, _ in each) / len(each)
            level = sum(size for _, size in each) / len(each)
            above += sum((when - mean) * (size - level) for when, size in each)
            below += sum((when - mean) ** 2 for when, _ in each)
    return above / below * 3600 if below else None
