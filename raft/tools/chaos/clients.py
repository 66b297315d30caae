"""The clients of a chaos run, which write and read during the faults and record the answers.

Each kind of client checks one guarantee. Operations that must be linearizable are recorded in a
history, writes that must not be lost are recorded in a ledger of acknowledged writes, and a client
that makes stale reads checks that it never sees an older value after a newer one.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from raft.client import RaftClient
from raft.errors import (
    CommandError,
    CommandFailed,
    NotApplied,
    OutcomeUnknown,
    RaftError,
    Refused,
    Timeout,
)
from raft.interfaces import Value
from raft.tools.chaos.rotation import RotatingClient

KEYS: Final = "aaaabcd"
"""Key "a" gets over half of the operations, because stale reads show only under contention."""

LISTS: Final = "xyz"
CALL_SECONDS: Final = 2.0
PAUSE_SECONDS: Final = 0.02
"""The mean time between two operations of a client."""


@define(eq=False)
class ClientRecords:
    """The answers that the clients of one phase received.

    Attributes:
        phase: the phase's name, which is the prefix of all its keys.
        acknowledged: the ledger writes that must be in the store, by key.
        unknown: the ledger writes that may be in the store, by key.
        outcomes: the number of operations with each outcome.
        asked: how many operations each client began, by its name.
        done: how many of these succeeded.
        violations: a message for each answer that a client should never get.
        rejection: the last error with which the state machine has answered.
        last_ns: when a write was last acknowledged.
        longest_seconds: the longest time without an acknowledged write.
    """

    phase: str
    path: Path
    acknowledged: dict[str, Value] = Factory(dict)
    unknown: dict[str, Value] = Factory(dict)
    refused: dict[str, Value] = Factory(dict)
    outcomes: Counter[str] = Factory(Counter)
    asked: Counter[str] = Factory(Counter)
    done: Counter[str] = Factory(Counter)
    violations: list[str] = Factory(list)
    rejection: str = ""
    last_ns: int = Factory(time.monotonic_ns)
    longest_seconds: float = 0.0
    _file: Any = None

    def acknowledge(self, key: str, value: Value) -> None:
        """Record an acknowledged write, first durably in a file and then in memory."""
        if self._file is None:
            self._file = self.path.open("ab", buffering=0)
        self._file.write(json.dumps([key, value]).encode() + b"\n")
        os.fsync(self._file.fileno())
        self.acknowledged[key] = value

    def progress(self) -> None:
        """Record that a write was just acknowledged, and update the longest gap between writes."""
        now = time.monotonic_ns()
        self.longest_seconds = max(self.longest_seconds, (now - self.last_ns) / 1e9)
        self.last_ns = now

    def close(self) -> None:
        """Count the time since the last acknowledged write as a gap, and close the file."""
        self.progress()
        if self._file is not None:
            self._file.close()
            self._file = None

    @property
    def prefix(self) -> str:
        """The prefix of the ledger's keys."""
        return f"{self.phase}/ledger/"

    def lost(self, found: Mapping[str, Value]) -> list[str]:
        """Return a message for each acknowledged write that is missing or different in `found`."""
        return [
            f"{key} was acknowledged as {value!r}, but is now {found.get(key)!r}"
            for key, value in self.acknowledged.items()
            if found.get(key) != value
        ]

    def differences(self, found: Mapping[str, Value]) -> list[str]:
        """Return a message for each way in which the store `found` contradicts the recorded writes.

        That is an acknowledged write that is lost, a refused one that is present, or a value that
        nobody wrote.
        """
        wrong = self.lost(found)
        for key, value in found.items():
            if key in self.refused:
                wrong.append(f"{key} is {value!r}, although its write was definitely not applied")
            elif key not in self.acknowledged and self.unknown.get(key) != value:
                wrong.append(f"{key} is {value!r}, which nobody wrote")
        return wrong


Step = Callable[["ChaosClient"], Awaitable[object]]


@define(eq=False)
class ChaosClient:
    """One client, which repeats its `step` until it is stopped."""

    name: str
    client: RaftClient | RotatingClient
    records: ClientRecords
    rng: random.Random
    step: Step
    numbers: Any = Factory(lambda: itertools.count(1))
    seen: dict[str, int] = Factory(dict)
    goes_on: bool = True

    async def run(self, reactor: Any) -> None:
        """Repeat the step, with random pauses, until the client is stopped."""
        while self.goes_on:
            await self.step(self)
            await deferLater(reactor, self.rng.expovariate(1 / PAUSE_SECONDS))

    async def ask(self, call: Deferred[Any], writes: bool) -> tuple[str, Any]:
        """Await a call, and return its outcome ("ok", "refused" or "unknown") and its result.

        The outcome is counted in `records`. An error of the command itself is "ok", because the
        cluster has answered, but is counted as "refused". An error that no fault explains is
        recorded as a violation.
        """
        outcome, result, is_rejected = "ok", None, False
        self.records.asked[self.name] += 1
        try:
            result = await call
        except (CommandError, CommandFailed) as error:
            is_rejected, self.records.rejection = True, str(error)
        except Refused as error:
            # No injected fault can justify this refusal.
            self.records.violations.append(f"{self.name} was refused: {error!r}")
            outcome = "refused"
        except NotApplied:
            outcome = "refused"
        except Timeout as error:
            outcome = "unknown" if error.appended and writes else "refused"
        except OutcomeUnknown:
            outcome = "unknown"
        except RaftError as error:
            self.records.violations.append(f"{self.name} got an unexpected error: {error!r}")
            outcome = "unknown"
        self.records.outcomes["refused" if is_rejected else outcome] += 1
        self.records.done[self.name] += outcome == "ok"
        if writes and outcome == "ok":
            self.records.progress()
        return outcome, result


async def registers(worker: ChaosClient) -> None:
    """Put, read, compare-and-set or delete one of a few keys, for the linearizability check."""
    rng, client = worker.rng, worker.client
    key = f"{worker.records.phase}/{rng.choice(KEYS)}"
    value = f"{worker.name}{next(worker.numbers)}"
    kind = rng.randrange(10)
    if kind < 4:
        await worker.ask(client.read(["get", key], CALL_SECONDS), False)
    elif kind < 7:
        await worker.ask(client.write(["set", key, value], CALL_SECONDS), True)
    elif kind < 9:
        expected = await worker.ask(client.read(["get", key], CALL_SECONDS), False)
        await worker.ask(client.write(["cas", key, expected[1], value], CALL_SECONDS), True)
    else:
        await worker.ask(client.write(["delete", key], CALL_SECONDS), True)


async def lists(worker: ChaosClient) -> None:
    """Append to a few lists, and read them; a list grows to a few dozen values."""
    rng, client = worker.rng, worker.client
    number = next(worker.numbers)
    key = f"{worker.records.phase}/{rng.choice(LISTS)}{number // 100}"
    if rng.random() < 0.5:
        await worker.ask(client.read(["get", key], CALL_SECONDS), False)
    else:
        command: list[Value] = ["append", key, f"{worker.name}{number}"]
        await worker.ask(client.write(command, CALL_SECONDS), True)


async def ledger(worker: ChaosClient) -> None:
    """Write a new key, and record whether the write was acknowledged, refused or unknown."""
    records, number = worker.records, next(worker.numbers)
    key = f"{records.prefix}{worker.name}/{number}"
    records.unknown[key] = number
    outcome, _ = await worker.ask(worker.client.write(["set", key, number], CALL_SECONDS), True)
    if outcome != "unknown":
        del records.unknown[key]
        if outcome == "ok":
            records.acknowledge(key, number)
        else:
            records.refused[key] = number


async def counter(worker: ChaosClient) -> None:
    """Write the next number to the counter key that `stale_reads` watches."""
    key = f"{worker.records.phase}/counter"
    await worker.ask(worker.client.write(["set", key, next(worker.numbers)], CALL_SECONDS), True)


async def stale_reads(worker: ChaosClient) -> None:
    """Read the counter from any node's local state, and check that it never decreases."""
    key = f"{worker.records.phase}/counter"
    outcome, found = await worker.ask(
        worker.client.read(["get", key], CALL_SECONDS, consistency="local"), False
    )
    before = worker.seen.get(key, 0)
    if outcome == "ok":
        # A missing key counts as the oldest state.
        seen = found or 0
        if seen < before:
            worker.records.violations.append(
                f"{worker.name} saw {before} under {key}, and {found} later"
            )
        worker.seen[key] = max(before, seen)


async def lease_reads(worker: ChaosClient) -> None:
    """Read with a leader lease. These reads are checked for linearizability like the others."""
    key = f"{worker.records.phase}/{worker.rng.choice(KEYS)}"
    await worker.ask(worker.client.read(["get", key], CALL_SECONDS, consistency="lease"), False)


def step_for(generator: Callable[[random.Random], Value]) -> Step:
    """Return a step that writes a command from `generator`."""

    async def commands(worker: ChaosClient) -> None:
        try:
            command = generator(worker.rng)
        except Exception as error:
            worker.records.violations.append(f"the function of --commands raised {error!r}")
            worker.goes_on = False
        else:
            await worker.ask(worker.client.write(command, CALL_SECONDS), True)

    return commands


Options = Mapping[str, Any]

KINDS: Final[tuple[tuple[Step, Options], ...]] = (
    (registers, {}),
    (ledger, {}),
    (registers, {"sessions": False}),
    (lists, {}),
    (counter, {}),
    (stale_reads, {"monotonic": True, "spread_reads": True}),
    (registers, {"spread_reads": True}),
    (ledger, {"sessions": False}),
)
"""The step and the client options of each kind of client, in the order in which a run uses them."""

LEASES: Final[tuple[Step, Options]] = (lease_reads, {})
UNRECORDED: Final = frozenset({ledger, counter, stale_reads})


class ClientGroup:
    """All clients of a phase."""

    def __init__(
        self,
        make: Callable[..., RaftClient],
        addresses: Sequence[str],
        count: int,
        records: ClientRecords,
        history: Path,
        rng: random.Random,
        leases: bool,
        generator: Callable[[random.Random], Value] | None = None,
    ) -> None:
        """Create the clients. Those that are checked for linearizability record to `history`.

        If `generator` is given, all clients only write commands from it and record no history,
        because there is no model for that state machine's results.
        """
        self.records = records
        self.workers = []
        kinds = [*KINDS[: max(1, count - leases)], *([LEASES] if leases else [])]
        if generator is not None:
            kinds = [
                (step_for(generator), {"sessions": number % 2 == 0}) for number in range(count)
            ]
        for number, (step, options) in enumerate(kinds):
            given = dict(options)
            if generator is None and step not in UNRECORDED:
                given["record"] = history
            client: RaftClient | RotatingClient
            # The counter needs the order of one session, and `BlockingClient` spreads no reads.
            if step is counter or "spread_reads" in given:
                client = make(timeout_seconds=CALL_SECONDS, **given)
            else:
                client = RotatingClient(make, addresses, timeout_seconds=CALL_SECONDS, **given)
            name = "pqrstuvwxyz"[number]
            own = random.Random(rng.getrandbits(64))
            self.workers.append(ChaosClient(name, client, records, own, step))
        self._running: list[Deferred[None]] = []

    def start(self, reactor: Any) -> None:
        """Start all clients."""
        self._running = [Deferred.fromCoroutine(each.run(reactor)) for each in self.workers]

    async def stop(self) -> None:
        """Wait for the clients to finish their current steps, and close them."""
        for worker in self.workers:
            worker.goes_on = False
        try:
            await gatherResults(self._running, consumeErrors=True)
        finally:
            for worker in self.workers:
                await worker.client.close()
            self.records.close()
