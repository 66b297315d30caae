"""The `Durable` class of a simulated cluster, and the monitor of the runs that take effect.

Each run of a command, a timer or a migration gets a number of its own, notes the run that it found
in the field `last`, and stores its own number there. So a node's state names the whole series of
runs that led to it, and the monitor replays that series on a plain model.
"""

from __future__ import annotations

from collections.abc import MutableMapping
from typing import Any, Final

import msgspec
from attrs import Factory, define, evolve, frozen

from raft.coordination.machine import transactions
from raft.errors import CommandError
from raft.machines.kv import KeyValueStore
from raft.objects import Durable, Table, command, migration, query
from raft.replica.machine import CommandContext
from tests.simulators.whole.verdict import Verdict, Witness

QUEUE: Final = "jobs"
BULK_ROWS: Final = 12
BULK, JOB, TIMER, INDEX, FAILURE = range(5)
"""What else a command does, by its number modulo `KINDS`."""
KINDS: Final = 13


def carry_out(rows: MutableMapping[str, Any], operation: list[Any]) -> Any:
    """Apply a command of the key-value store to `rows`, and return its result."""
    store, context, key = KeyValueStore(), CommandContext(b""), operation[1]
    if key in rows:
        store.apply(["set", key, rows[key]], context)
    result = store.apply(operation, context)
    if (value := store.query(["get", key])) is None:
        rows.pop(key, None)
    else:
        rows[key] = value
    return result


@frozen
class Run:
    """One run on a leader. `kind` is "command", "timer" or "migration"."""

    kind: str
    before: int
    number: int = 0
    operation: Any = None
    result: Any = None
    finishes: bool = False
    index: int = 0


@frozen
class Model:
    """What the state must be after a run."""

    rows: dict[str, Any] = Factory(dict)
    bulk: int = 0
    jobs: int = 0
    timers: frozenset[int] = frozenset()
    migrations: int = 0
    index: int = 0


def releases_of(runs: list[Run]) -> tuple[type, ...]:
    """Return three releases: the first, one with a further field, and one with a migration."""

    class First(Durable):
        rows: Table[str, Any]
        bulk: Table[int, tuple[int, str]]
        last: int = 0
        first_version: int = 1

        def _ran(self, kind: str, has_bulk: bool = False, **facts: Any) -> None:
            runs.append(Run(kind, self.last, **facts))
            self.last = len(runs) - 1
            for key in range(BULK_ROWS * has_bulk):
                self.bulk[key] = self.last, "x" * 60

        @command
        def do(self, number: int, operation: list[Any], finishes: bool = False) -> Any:
            result, kind = carry_out(self.rows, operation), number % KINDS
            index = self.context.index if kind == INDEX else 0
            facts = {"operation": operation, "result": result, "finishes": finishes}
            self._ran("command", kind == BULK, number=number, index=index, **facts)
            if kind == JOB:
                self.enqueue(QUEUE, number)
            elif kind == TIMER:
                self.start_timer(str(number), number % 7 / 10, self.ring, number)
            elif kind == FAILURE:
                raise PermissionError
            return result

        @command
        def ring(self, number: int) -> None:
            self._ran("timer", number=number)

        @query
        def get(self, key: str) -> Any:
            return self.rows.get(key)

    class Second(First):
        added: int = 7

    class Third(Second, version=2):
        first_version: int = 2

        @migration(2, keep_serving=True)
        def rewrite(self) -> None:
            self._ran("migration", True)

    return First, Second, Third


@define(eq=False)
class SerialOrder:
    """Checks each change of a node's applied state against the model.

    Attributes:
        owners: for each command's number, the session that has sent it, if any.
        latest: the index of the last entry that has changed the state, and the run that it left.
    """

    verdict: Verdict
    witness: Witness
    runs: list[Run] = Factory(lambda: [Run("start", 0)])
    models: dict[int, Model] = Factory(lambda: {0: Model()})
    owners: dict[int, object] = Factory(dict)
    latest: tuple[int, int] = (0, 0)
    _last_numbers: dict[object, int] = Factory(dict)

    def watch(self, instance: Any, machine: Any) -> None:
        """Follow the entries that a node's machine applies, while its process runs."""
        put, apply, revived = machine.put, machine.apply, machine.revived

        def watched_put(parts: Any, guard: bytes, context: Any, *staged: Any) -> None:
            before, is_held = instance.last, _holds(machine, guard)
            put(parts, guard, context, *staged)
            if machine.process.is_alive:
                if not is_held:
                    self.verdict.violated("C3", f"entry {context.index} lacks its lock or job")
                self._took_effect(before, instance.last, context.index)

        def watched_apply(words: Any, context: Any) -> Any:
            try:
                result = apply(words, context)
            except CommandError as error:
                if error.reason == "out-of-order":
                    self.verdict.violated("C8", f"{words} was overtaken, at {context.index}")
                raise
            if words[0] == "set" and machine.process.is_alive:
                self._executed(words[2], (context.index, 0), words, result)
            return result

        def watched_revived(context: Any) -> None:
            revived(context)
            self.latest = max(self.latest, (context.index, instance.last))

        machine.put, machine.apply, machine.revived = watched_put, watched_apply, watched_revived

    def _took_effect(self, before: int, after: int, index: int) -> None:
        series, at = list[int](), after
        while at > before:
            series.insert(0, at)
            at = self.runs[at].before
        if at != before:
            text = f"entry {index} has the runs {series}, which began at run {at}, not {before}"
            self.verdict.violated("C1", text)
        for position, each in enumerate(series):
            run = self.runs[each]
            if each not in self.models:
                self.models[each] = self._after(self.models[run.before], run, each)
            if run.kind == "command":
                self._executed(run.number, (index, position), run.operation, run.result)
        self.latest = max(self.latest, (index, after))

    def _executed(self, number: int, place: Any, operation: Any, result: Any) -> None:
        owner = self.owners.get(number)
        if owner is not None and number not in self.witness.executions:
            if number < (last := self._last_numbers.get(owner, 0)):
                self.verdict.violated("C8", f"command {number} follows {last} of its session")
            self._last_numbers[owner] = number
        self.witness.executed(number, place, operation, result)

    def _after(self, model: Model, run: Run, own: int) -> Model:
        if run.kind == "migration":
            return evolve(model, bulk=own, migrations=model.migrations + 1)
        if run.kind == "timer":
            if run.number not in model.timers:
                self.verdict.violated("I16", f"timer {run.number} rings twice")
            return evolve(model, timers=model.timers - {run.number})
        rows, kind = dict(model.rows), run.number % KINDS
        if (result := carry_out(rows, run.operation)) != run.result or kind == FAILURE:
            self.verdict.violated("C1", f"{run} took effect, and the model's result is {result!r}")
        if 0 < run.index <= model.index:
            self.verdict.violated("C1", f"{run} follows a command with the index {model.index}")
        return evolve(
            model,
            rows=rows,
            bulk=own if kind == BULK else model.bulk,
            jobs=model.jobs + (kind == JOB) - run.finishes,
            timers=model.timers | ({run.number} if kind == TIMER else set()),
            index=run.index or model.index,
        )

    def check(self, id: str, instance: Any, machine: Any) -> None:
        """Compare what a node shows between two turns with the model."""
        violated = self.verdict.violated
        if (model := self.models.get(instance.last)) is None:
            violated("C7", f"{id} shows run {instance.last}, which has not taken effect")
        bulk = [run for run, _ in instance.bulk.values()]
        if bulk != [model.bulk] * BULK_ROWS * bool(model.bulk):
            violated("C4", f"{id} has the rows of the runs {bulk}, not of {model.bulk}")
        # If the first leader is lost after its switch, a later release stores the initial values.
        version = max(instance.first_version, 1 + model.migrations)
        if instance.last and instance.active_version != version:
            violated("C6", f"{id} has version {instance.active_version}, and data of {version}")
        counts = machine.coordination.is_ready and machine.query(["queue", QUEUE])
        if counts and (jobs := sum(counts.values()) - counts["waiting"]) != model.jobs:
            violated("C3", f"{id} has {jobs} jobs, not {model.jobs}")
        if (rows := dict(instance.rows)) != model.rows:
            violated("I20", f"{id} holds {rows}, not {model.rows}")


def _holds(machine: Any, guard: bytes) -> bool:
    conditions = guard and msgspec.msgpack.decode(guard)[0]
    return not conditions or transactions.are_true(machine.coordination._current, conditions)
