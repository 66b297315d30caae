"""Runs generated classes on nodes with different histories, beside a plain model.

A class is refused at the start, or equals the model. An edit is refused, or keeps every stored
value. Timers and migrations run once, and each job arrives once. No node stops.
For a long search: `python -m tests.objects.generated.trial --minutes 30`.
"""

from __future__ import annotations

import argparse
import dataclasses
import enum
import hashlib
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter
from datetime import UTC, datetime
from decimal import Decimal

import attrs
from msgspec import to_builtins
from twisted.logger import globalLogBeginner

from raft.errors import BadConfiguration, NodeFailed, Refused
from raft.interfaces import IStateMachine
from raft.objects import DeferredProxy, Table
from raft.testing import InProcessCluster
from tests.objects.generated.programs import HARMLESS, Program

STEPS = 24
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class Fault(AssertionError):
    """Its first argument is the kind of the fault."""


def described(value):
    """Return a form of a value that is equal for equal values, also across modules."""
    kind = type(value)
    if isinstance(value, enum.Enum):
        return value.name, value.value
    if isinstance(value, tuple | list):
        return tuple(map(described, value))
    if isinstance(value, datetime) and value.tzinfo:
        return "instant", value - _EPOCH
    if isinstance(value, float | Decimal) and value != value:
        return "nan"
    names = getattr(kind, "__struct_fields__", None)
    if attrs.has(kind):
        names = attrs.fields_dict(kind)
    elif dataclasses.is_dataclass(kind):
        names = [each.name for each in dataclasses.fields(kind)]
    if names is None:
        return bytes(value) if kind is bytearray else value
    # An edit adds the field `e`.
    return kind.__name__, *(
        (at, described(getattr(value, at))) for at in sorted(names) if at != "e"
    )


def is_kept(given, found):
    """Return whether a value came back equal; a value and its text may stand for each other."""
    if given == found:
        return True
    if isinstance(found, Decimal) and isinstance(given, str | float):
        return Decimal(str(given)) == found
    if isinstance(given, str) != isinstance(found, str) and not isinstance(found, tuple):
        return to_builtins(given) == to_builtins(found)
    if not isinstance(found, tuple):
        return False
    if isinstance(given, str) and found[:1] == ("instant",):
        return described(datetime.fromisoformat(given)) == found
    if isinstance(given, int | str):
        return len(found) == 2 and given == found[1]
    return isinstance(given, tuple) and len(given) == len(found) and all(map(is_kept, given, found))


def is_ordered(key):
    if isinstance(key, tuple):
        return all(map(is_ordered, key))
    return key == key and getattr(key, "tzinfo", True) is not None


class Trial:
    """One class on three nodes. `trace` has all outcomes, for a process with another hash seed."""

    def __init__(self, seed, edit_name=""):
        self.rng, self.trace, self.counts = random.Random(seed), [], Counter()
        self.program = Program.draw(self.rng)
        self.instances, self.edit_name, self.moved = {}, edit_name, ""

    def run(self):
        try:
            self.module = self.program.load()
            IStateMachine(self.module.App())
        except BadConfiguration as error:
            self.counts["classes refused"] += 1
            if not self.program.is_faulty and "union" not in str(error).lower():
                raise Fault("a right class is refused", error) from error
            return
        self.model = self.state_of(self.module.App())
        with InProcessCluster(self.instance) as self.cluster:
            self.connect()
            for _ in range(STEPS):
                self.step()
            self.check()
            self.restore()
            self.edit()
        self.counts["classes run"] += 1

    def instance(self):
        made = self.module.App()
        self.instances[IStateMachine(made)] = made
        return made

    def connect(self):
        self.client = self.cluster.client(timeout_seconds=30)
        self.proxy = type("Remote", (DeferredProxy, self.module.App), {})(self.client)

    def state_of(self, instance):
        state = {}
        for name in ["count", "numbers", *(each.name for each in self.program.fields)]:
            value = getattr(instance, "moved" if name == self.moved else name, None)
            is_table = isinstance(value, Table)
            state[name] = dict(map(described, value.items())) if is_table else described(value)
        return state

    def call(self, name, *args, must_work=True):
        """Return a list with the result, or an empty one after a refusal."""
        try:
            result = [self.cluster.run(getattr(self.proxy, name)(*args))]
        except Refused as error:
            self.refusal, result = error, []
            if must_work and not self.program.is_faulty:
                raise Fault(
                    f"a right call of {name.partition('_')[0]} fails", args, error
                ) from None
        self.counts["calls" if result else "calls refused"] += 1
        self.trace.append((name, described(result)))
        return result

    def step(self):
        rng, model = self.rng, self.model
        drawn = rng.choice("field field field field bump survive delete fill cut history".split())
        if self.program.base == "Coordinated" and rng.random() < 0.1:
            self.timers()
        elif drawn == "field":
            self.change(rng.choice(self.program.fields))
        elif drawn == "bump":
            model["count"] += 10 * len(self.call("bump", 5))
        elif drawn == "survive":
            model["count"] += len(self.call("survive"))
            self.call("refuse", must_work=False)
            if getattr(self.refusal, "number", None) != 7:
                raise Fault("a refusal loses its class or values", self.refusal)
        elif drawn == "delete":
            self.call("delete", must_work=False)
        elif drawn == "fill":
            self.call("fill", end := rng.choice([3, 450]))
            model["numbers"] |= dict.fromkeys(range(end), end)
        elif drawn == "cut":
            start = rng.choice([float("nan"), 300.5, 2.0])
            if self.call("cut", start, must_work=start == start):
                model["numbers"] = {k: v for k, v in model["numbers"].items() if not k >= start}
        else:
            # n1 keeps its whole log.
            self.check()
            self.cluster.run(self.cluster.nodes[id := rng.choice(["n2", "n3"])].take_snapshot())
            self.restart(id)

    def timers(self):
        """Start, replace and cancel timers, restart a node meanwhile, and get the jobs."""
        rng, pending, expected = self.rng, {}, []
        for _ in range(rng.randrange(1, 8)):
            name, amount, refuses = rng.choice("abc"), rng.randrange(-3, 99), rng.random() < 0.2
            if rng.random() < 0.25:
                if self.call("never", name) != [pending.pop(name, None) is not None]:
                    raise Fault("cancel_timer gives a wrong result", name)
            elif self.call(
                "later", name, rng.uniform(3, 5), amount, refuses, must_work=not refuses
            ):
                pending[name] = amount
                expected.append("started")
        self.cluster.advance(rng.uniform(0, 5))
        if (id := rng.choice(sorted(self.cluster.nodes))) != "n1":
            self.cluster.run(self.cluster.nodes[id].take_snapshot())
        self.restart(id)
        self.cluster.advance(12)
        rung = [each for each in pending.values() if each >= 0]
        self.model["count"] += sum(rung)
        self.check("a timer is lost, or runs twice")
        if Counter(found := self.cluster.run(self.jobs())) != Counter(expected + rung):
            raise Fault("a job is lost, or comes twice", found, expected + rung)
        self.counts["timers"] += len(pending)

    async def jobs(self):
        coordination, found = self.cluster.coordination(), []
        for _ in range(sum((await coordination.queue("jobs").counts()).values())):
            async with await coordination.queue("jobs").get() as item:
                found.append(item.value)
        await coordination.close()
        return found

    def change(self, field):
        rng, names, name = self.rng, vars(self.module), field.name
        if rng.random() < 0.5:
            at = rng.randrange(len(field.stored))
            (source, is_right), call = field.stored[at], (f"store_{name}", at)
            given = eval(source, names)
        else:
            given, is_right = eval(field.kind.value(rng), names), True
            given = given if field.key is None else (eval(field.key.value(rng), names), given)
            call = (f"set_{name}", *(given if field.key else [given]))
        if field.key is not None and call[0].startswith("set") and rng.random() < 0.3:
            was_there = self.model[name].pop(described(given[0]), self) is not self
            if self.call(f"drop_{name}", given[0]) not in ([was_there], []):
                raise Fault("a look-up is wrong", given)
            return
        is_storable = not field.key or is_ordered(given[0])
        if self.program.base == "Coordinated" and is_storable and rng.random() < 0.3:
            is_timer = call[0].startswith("set") and not self.program.is_faulty
            call = (f"later_{name}", *call[1:]) if is_timer else call
        if self.call(*call, must_work=is_right and is_storable):
            self.cluster.advance(call[0].startswith("later") * 1.5)
            self.stored(field, given)

    def stored(self, field, given):
        if field.key is None:
            found = self.model[field.name] = described(self.call(f"get_{field.name}"))
            self.model[field.name] = found = found[0] if found else None
        else:
            leader = self.cluster.nodes[self.cluster.leader].replica.machine
            rows, key = self.state_of(self.instances[leader])[field.name], described(given[0])
            found = next((each for each in rows.items() if is_kept(key, each[0])), None)
            self.model[field.name].update([found] if found else [])
        if not is_kept(described(given), found):
            raise Fault("a value comes back changed", given, found)

    def restart(self, id):
        self.cluster.crash(id)
        self.cluster.restart(id)

    def check(self, kind="a node differs from the model"):
        self.cluster.advance(1.5)
        for id, node in self.cluster.nodes.items():
            if node.failure is not None:
                raise Fault("a node stops", id, node.failure)
            try:
                state = self.state_of(self.instances[node.replica.machine])
            except Exception as error:
                raise Fault(kind, id, error) from error
            if state != self.model:
                raise Fault(kind, id, [at for at in state if state[at] != self.model[at]])
        self.trace.append(state)

    def restore(self):
        """Go back to a backup, and offer the backup of another class."""
        run = self.cluster.run
        with tempfile.TemporaryDirectory() as folder:
            run(self.client.backup(f"{folder}/own"))
            self.call("bump")
            run(self.client.restore(f"{folder}/own", replace=True))
            self.check("a restore changes the state")
            if self.rng.random() < 0.3:
                other = Program([], [], "", more_fields=["foreign: int = 0"]).load()
                with InProcessCluster(other.App, nodes=1) as cluster:
                    cluster.run(cluster.client().write(["fill", {"end": 1}]))
                    cluster.run(cluster.client().backup(f"{folder}/other"))
                try:
                    run(self.client.restore(f"{folder}/other", 5, replace=True))
                except Exception:
                    self.counts["foreign backups refused"] += 1
                self.check("a foreign backup changes the state")

    def edit(self):
        (name, edited), former = self.program.edited(self.rng, self.edit_name), self.module
        try:
            new = edited.load()
        except (AssertionError, ValueError, AttributeError, TypeError):
            # The new validator or hook fails for a default in the source.
            return
        for id in sorted(self.cluster.nodes):
            self.module = new
            try:
                self.restart(id)
                self.counts["edits accepted"] += 1
            except (BadConfiguration, NodeFailed) as error:
                if name in HARMLESS and not self.program.is_faulty:
                    raise Fault(f"the edit '{name}' is refused", error) from error
                self.counts["edits refused"] += 1
                self.module = former
                self.cluster.restart(id)
            if edited.moved and id == "n3" and self.module is new:
                self.expect_migration(fails=name != "migrate")
            self.check(f"the edit '{name}' changes the state")
            if name in HARMLESS:
                self.module = former
                self.change(self.rng.choice(self.program.fields))
        self.check(f"the edit '{name}' changes the state")

    def expect_migration(self, fails):
        """Expect the first field's content in the new field, or no change, also after a replay."""
        self.cluster.advance(5)
        error = self.cluster.nodes[self.cluster.leader].status()["migration_error"]
        if ("raised KeyError" not in error) if fails else error:
            raise Fault("a migration has another outcome", error)
        if not fails:
            self.moved = self.program.fields[0].name
            self.model["count"] += 1000
        self.restart("n1")
        self.counts["failed migrations" if fails else "migrations"] += 1


def run_seed(seed, counts, edit_name=""):
    """Return a hash of all outcomes; raise `Fault`."""
    trial = Trial(seed, edit_name)
    try:
        trial.run()
    finally:
        counts.update(trial.counts)
    return hashlib.sha256(repr(trial.trace).encode(errors="replace")).hexdigest()[:16]


def with_another_hash_seed(seeds):
    """Return what `run_seed` gives in another process."""
    words = [sys.executable, "-m", __spec__.name, "--print", *map(str, seeds)]
    other = "1" if os.environ.get("PYTHONHASHSEED") != "1" else "2"
    environment = {**os.environ, "PYTHONHASHSEED": other}
    return subprocess.check_output(words, env=environment, text=True).split()


def search(first, minutes):
    end, seed, counts, faults = time.monotonic() + 60 * minutes, first, Counter(), Counter()
    while time.monotonic() < end:
        hashes = {}
        for each in range(seed, seed := seed + 20):
            try:
                hashes[each] = run_seed(each, counts)
            except Exception as error:
                kind = error.args[0] if isinstance(error, Fault) else type(error).__name__
                faults[kind] += 1
                if faults[kind] <= 3:
                    print(f"seed {each}: {error!r}"[:500], flush=True)
        again = list(hashes)[:5]
        for each, found in zip(again, with_another_hash_seed(again) if again else (), strict=True):
            if found != hashes[each]:
                faults["another hash seed gives another state"] += 1
                print(f"seed {each}: another hash seed gives another state", flush=True)
    print(f"{seed - first} seeds: {dict(counts)}\nfaults: {dict(faults)}")
    return bool(faults)


if __name__ == "__main__":
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False)
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=1)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--print", type=int, nargs="+", help="print the hashes of these seeds")
    given = parser.parse_args()
    if not given.print:
        sys.exit(search(given.first, given.minutes))
    print(*(run_seed(each, Counter()) for each in given.print))
