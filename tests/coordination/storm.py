"""Programs that use all recipes, in the simulator of whole nodes and under all of its faults.

The programs are killed, paused and cut off too. `python -m tests.coordination.storm 0 100` runs
more seeds than the tests do; with `--planted` it prints which injected faults these seeds find.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime
from itertools import product
from typing import Any
from unittest.mock import patch

from attrs import evolve
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from raft import RaftClient, RaftError, RaftService
from raft.coordination import Coordination, Hold, SingletonService
from raft.errors import Refused
from raft.formats.records import SessionLimits
from raft.node.bounds import Bounds
from tests.coordination.audit import Audit, rows_of
from tests.coordination.drill import Watcher, drawn
from tests.coordination.planted import FAULTS, injected
from tests.coordination.scenes import SCENES as DIRECTED
from tests.coordination.scenes import Child, collected
from tests.simulators.choices import Choices
from tests.simulators.whole.process import Process
from tests.simulators.whole.releases import Releases
from tests.simulators.whole.scenes import SCENES
from tests.simulators.whole.swarm import COPYING, FAULT_KINDS, Swarm
from tests.simulators.whole.troubles import Faults
from tests.simulators.whole.world import Parts, World

LEASE_SECONDS = 3.0
CHAOS_SECONDS = 25
EPOCH = 1_700_000_000


class Program:
    """One run of an application."""

    def __init__(self, simulation: FaultRun, address: str) -> None:
        world = simulation.world
        self.simulation, self.audit, self.stalled_until = simulation, simulation.audit, 0.0
        self.rng = random.Random(simulation.rng.random())
        world.network.host_started(address)
        parts = world.timeline, world.network, address, self.rng, world.broke, world.entropy
        self.process = Process(*parts, self.rng.uniform(0.96, 1.04))
        self.process.enter(self._begin)

    def _begin(self) -> None:
        addresses = self.simulation.world.client_addresses
        client = RaftClient(addresses, reactor=self.process, chance=self.rng)
        self.coordination = coordination = Coordination(client, lease_seconds=LEASE_SECONDS)
        self.changes = collected(coordination.watch("a/", after=0))
        self.leaders = collected(coordination.election("e").follow())
        self.active: list[Any] = []
        SingletonService(self._child, coordination, "s", LEASE_SECONDS).startService()
        for work in (self._lock, self._share, self._lead, self._write, self._consume):
            Deferred.fromCoroutine(self._repeat(work))

    def _child(self, hold: Hold) -> Child:
        now = self.simulation.world.timeline.now
        rivals = [
            each for each in self.simulation.living if each.active and each.stalled_until < now
        ]
        self.audit.expect("one-singleton", not rivals, now)
        self.audit.counts["singleton"] += 1
        return Child(self.active, self.process, 0.5)

    def _rest(self, most: float = 0.3) -> Deferred[None]:
        return deferLater(self.process, self.rng.uniform(0, most))

    async def _repeat(self, work: Any) -> None:
        while not self.simulation.is_over:
            with suppress(RaftError):
                await work()
            await self._rest(1.5)

    async def _lock(self) -> None:
        async with await self.coordination.lock("l").acquire(
            self.rng.choice([0.002, 0.2, 2])
        ) as hold:
            for _ in range(2):
                await self._rest()
                await self.coordination.commit([hold.proof], [["set", "fence", hold.token]])
                hold.check()
                self.simulation.effects.append(hold.token)

    async def _share(self) -> None:
        await self.rng.choice([self.coordination.read_lock, self.coordination.write_lock])(
            "rw"
        ).run(self._rest)

    async def _lead(self) -> None:
        async with self.coordination.election("e").lead("me") as term:
            await term.tell("still me")
            await self._rest()

    async def _write(self) -> None:
        at = datetime.fromtimestamp(EPOCH, UTC)
        await self.coordination.schedule("t", at=at, every=2, operation=["add", "runs", 1])
        put = ["put", "q", 1, {"attempts": 2}]
        await self.coordination.commit([], [["add", "a/n", 1], ["set", "a/t", 1, {"ttl": 1}], put])

    async def _consume(self) -> None:
        timeout = self.rng.choice([0.002, 2])
        async with await self.coordination.queue("q").get(seconds=1, timeout=timeout):
            await self._rest(1.3)


class RandomProgram(Program):
    """Sends random commands in place of recipes: ends of others' leases and tight limits too."""

    def _begin(self) -> None:
        addresses = self.simulation.world.client_addresses
        self.client = RaftClient(addresses, reactor=self.process, chance=self.rng)
        self.watcher = Watcher(self.audit)
        for _ in range(8):
            Deferred.fromCoroutine(self._repeat(self._command))

    async def _command(self) -> None:
        simulation, rng = self.simulation, self.rng
        if machines := [each for each in simulation.machines if each.process.is_alive]:
            self.watcher.ask(rng.choice(machines), rng.choice([1, 100]))
        for _ in range(6):
            rows = self.audit.last or rows_of(self.audit.machine())
            with suppress(Refused):
                await self.client.write(drawn(rng, rows, EPOCH + simulation.world.timeline.now))


class FaultRun:
    def __init__(self, audit: Audit, seed: int, kind: type[Program] = Program) -> None:
        self.kind, self.machines = kind, list[Any]()
        self.audit, self.rng, self.is_over = audit, random.Random(seed), False
        self.programs: list[Program] = []
        self.effects: list[int] = []
        usual = Swarm.draw(seed)
        swarm = Swarm(
            seed=seed,
            voters=self.rng.choice([3, 3, 5]),
            bounds=Bounds(snapshot_entries=40, trailing_entries=2, trailing_bytes=0),
            weather=usual.weather,
            forward=usual.forward,
            repair=usual.repair,
            clock_skew=0.04,
            faults=(*FAULT_KINDS, *COPYING, *SCENES),
            spares=seed % 2,
            change_seconds=3 * (seed % 2),
            fault_seconds=self.rng.choice([0.4, 1.0]),
        )
        if seed % 3 == 0:
            swarm = evolve(swarm, session_limits=SessionLimits(timeout_us=2_000_000))
        self.world = World(swarm, Choices.drawing(seed), Parts(service=self._service))

        class Audited(Releases):
            def machine(self, host: Any, *, is_seen: bool = True) -> Any:
                return audit.machine()

        self.world.releases = Audited(self.world)
        if kind is Program:
            audit.owners = lambda: [
                lease for each in self.living for lease in each.coordination._leases
            ]

    def _service(self, *args: Any, **named: Any) -> RaftService:
        service, error = RaftService(*args, **named), self.rng.uniform(-5, 5)
        service.date = lambda: EPOCH + error + self.world.timeline.now
        self.machines.append(service.replica.machine)
        return service

    @property
    def living(self) -> list[Program]:
        return [each for each in self.programs if each.process.is_alive]

    def run(self) -> None:
        world, faults = self.world, Faults(self.world)
        with world.running(), patch("raft.coordination.leases.owner_name", lambda: "program"):
            for host in world.hosts.values():
                host.start()
            self.programs += [self.kind(self, client.address) for client in world.clients]
            world.operator.start()
            faults.begin()
            for _ in range(CHAOS_SECONDS // 3):
                world.run(3)
                if self.audit.broken:
                    return
                if world.swarm.change_seconds:
                    world.operator.act()
                self._inject_fault(self.rng.choice(self.living), faults)
            faults.end()
            for program in self.living:
                program.process.resume()
            self.is_over = True
            # Connections take four seconds to find that they are dead; an election, a few more.
            world.run(8 + LEASE_SECONDS)
            if self.kind is not Program:
                return
            self.audit.expect("singleton-returns", any(each.active for each in self.living))
            world.run(5)
        self.audit.counts.update({f"trouble: {name}": n for name, n in world.fired.items()})
        self._check()

    def _inject_fault(self, program: Program, faults: Faults) -> None:
        world, process, seconds = self.world, program.process, self.rng.uniform(1, 6)
        how = self.rng.choice(["kill", "pause", "cut"])
        if how == "kill":
            process.kill()
            self.programs.append(self.kind(self, process.host))
        elif how == "pause":
            process.pause()
            program.stalled_until = max(program.stalled_until, world.timeline.now + seconds + 1)
            world.timeline.after(seconds, process.resume)
        else:
            name = next(each.name for each in world.clients if each.address == process.host)
            faults._inject(["cut", [[name, id] for id in world.hosts], seconds])

    def _check(self) -> None:
        audit = self.audit
        fenced = [changed["fence"] for _, changed in audit.changes if "fence" in changed]
        for tokens in (fenced, self.effects):
            audit.expect("fenced-effects", tokens == sorted(tokens), tokens)
        left = [row for row in audit.last.places.values() if row.name != "s"]
        audit.expect("cancel-leaves-nothing", not left and not audit.last.takers, left)
        for program in self.programs:
            received = [(change.revision, change.items) for change in program.changes]
            end = (
                audit.last.head.revision
                if program in self.living
                else max(dict(received), default=0)
            )
            audit.watched("watch-complete", "a/", (0, end), received)
            tokens = [leader.token for leader in program.leaders if leader]
            audit.expect("leader-not-older", tokens == sorted(tokens), tokens)


def finding_seed(name: str, seeds: range) -> int | None:
    """Return the first seed in which an injected fault breaks the invariant of its name."""
    for seed in seeds:
        with injected(name):
            FaultRun(audit := Audit(), seed, Program if name in DIRECTED else RandomProgram).run()
        if name in audit.broken:
            return seed
    return None


def main(first: str, end: str, option: str = "", *names: str) -> None:
    seeds, total = range(int(first), int(end)), Counter[str]()
    if option == "--planted":
        for name in names or FAULTS:
            print(f"{name}: seed {finding_seed(name, seeds)}")
        return
    for seed, kind in product(seeds, (Program, RandomProgram)):
        FaultRun(found := Audit(), seed, kind).run()
        total += found.counts
        if found.broken:
            sys.exit(f"seed {seed}, {kind.__name__}: {found.broken}")
    print(dict(sorted(total.items())))


if __name__ == "__main__":
    main(*sys.argv[1:])
