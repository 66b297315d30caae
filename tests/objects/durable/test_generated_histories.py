"""Every node answers as plain dicts and scans do, or names the cause, whatever its history.

A seed draws the types of keys and index values, the bounds, and a sequence of releases, rollbacks,
absences and restores. For a longer search, give the seconds and the first seed:

    python -m tests.objects.durable.test_generated_histories 1200 1000
"""

import copy
import random
import sys
import tempfile
import time
from collections import Counter
from datetime import datetime
from decimal import Decimal
from pathlib import Path

import pytest

from raft.errors import CommandError
from raft.node.bounds import Bounds
from tests.node.deployment import Deployment
from tests.objects.durable.histories import Model, Program, Type
from tests.objects.durable.releases import module_of
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.slow, pytest.mark.deadline(600)]

STEPS = 5
CODES = 12
SMALL = Type("int", [], [*map(str, range(6)), "1.5"])


def is_below(value, bound):
    """Compare as Python does, except that the extreme datetimes suit values with a zone too."""
    if type(value) is tuple:
        different = [pair for pair in zip(value, bound, strict=False) if pair[0] != pair[1]]
        return is_below(*different[0]) if different else len(value) < len(bound)
    if type(bound) is datetime and bound.year in (1, 9999):
        return bound.year > 1
    return value < bound


def is_found(value, method, first, end=None):
    if method == "find":
        return value == first
    if method == "starting_with":
        return value[: len(first)] == first
    return (first is None or not is_below(value, first)) & (end is None or is_below(value, end))


class History:
    """A cluster and its model. `running` has the program and the module of each node."""

    def __init__(self, seed, directory, counts):
        self.rng = rng = random.Random(seed)
        self.seed, self.directory, self.counts = seed, directory, counts
        self.releases = [first := Program(Type.draw(rng), Type.draw(rng))]
        module = module_of(first.source())
        self.names = vars(module)
        self.cluster = Deployment(module.App, bounds=Bounds(trailing_entries=0, trailing_bytes=0))
        self.running = dict.fromkeys(self.cluster.nodes, (first, module))
        self.model, self.backups, self.events = Model(), [], []
        self.may_change_default = True

    def run(self):
        steps = self.deploy, self.roll_back, self.be_absent, self.restore
        try:
            self.work()
            self.back_up()
            # Only an early absence spans the release that adds a field.
            first = [self.be_absent] * (self.rng.random() < 0.7)
            for step in first + self.rng.choices(steps, (1, 2, 1, 1), k=STEPS):
                self.note(step.__name__)
                step()
        except Exception as error:
            error.add_note(f"seed {self.seed}, after {', '.join(self.events)}")
            raise
        finally:
            self.cluster.close()

    def note(self, event):
        self.events.append(event)
        self.counts[event] += 1

    def start(self, id, program):
        self.running[id] = program, module_of(program.source())
        self.cluster.install(id, self.running[id][1].App)

    def roll_out(self, program):
        for id in self.rng.sample(sorted(self.cluster.nodes), len(self.cluster.nodes)):
            self.start(id, program)
            self.work()

    def deploy(self):
        self.releases.append(self.releases[-1].edited(self.rng, self.may_change_default))
        self.roll_out(self.releases[-1])

    def roll_back(self):
        former = self.rng.choice(self.releases)
        self.deploy()
        self.roll_out(former)
        self.roll_out(self.releases[-1])

    def be_absent(self):
        """Let a node miss releases, and index its former rows before it hears of the others."""
        cluster, rng = self.cluster, self.rng
        id = rng.choice(sorted(cluster.nodes))
        if rng.random() < 0.7:
            cluster.run(cluster.nodes[id].take_snapshot())
        cluster.crash(id)
        self.work()
        for _ in range(rng.randint(2, 3)):
            self.deploy()
        for node in cluster.nodes.values() if rng.random() < 0.4 else ():
            cluster.run(node.take_snapshot())
        self.start(id, self.releases[-1])
        cluster.cut_off(id)
        cluster.advance(0.5)
        machine = cluster.nodes[id].replica.machine
        store = machine.store
        cluster.heal()
        self.work()
        self.note("by the log" if machine.store is store else "by a snapshot")
        if cluster.leader != id:
            cluster.run(cluster.nodes[cluster.leader].transfer_leadership(id))
            self.work()

    def back_up(self):
        path = str(self.directory / f"{self.seed}-{len(self.backups)}")
        self.cluster.run(self.cluster.caller.backup(path))
        self.backups.append((path, copy.deepcopy(self.model)))

    def restore(self):
        self.back_up()
        path, model = self.rng.choice(self.backups)
        self.cluster.run(self.cluster.caller.restore(path, replace=True))
        self.cluster.caller = self.cluster.client(timeout_seconds=20)
        self.model = copy.deepcopy(model)
        # The backup may not have accepted the earlier releases.
        del self.releases[:-1]
        self.work()

    def do(self, code):
        try:
            return self.cluster.run(self.cluster.caller.write(["do", {"code": code}]))
        except CommandError as error:
            return error.reason

    def work(self):
        """Change some rows, and then ask every node."""
        assert self.do("pass") is None
        program = self.running[self.cluster.leader][0]
        self.model.first_plan = self.model.first_plan or program.plan
        # A field that comes back with another default is refused.
        self.may_change_default &= bool(program.plan or not self.model.first_plan)
        for _ in range(self.rng.randint(0, 2) if self.model.rows else 8):
            self.change(program)
        self.cluster.until(self.cluster._is_settled)
        self.cluster.advance(self.rng.choice([0, 0.05]))
        for id in sorted(self.cluster.nodes):
            program = self.running[id][0]
            for subject in "key", "value", "code", "group", "kind", "size", "plan":
                if subject != "plan" or program.plan:
                    self.look_up(id, program, subject)
            for n in range(program.new_tables)[-1:]:
                self.ask(id, f"self.by_new{n}.find({n})[:]", [(1, n)])

    def change(self, program):
        rng, rows = self.rng, self.model.rows
        key, value = rng.choice(program.key.values), rng.choice(program.value.values)
        place, at = f"self.{program.table}[{key}]", eval(key, self.names)
        if at in rows:
            assert self.do(f"del {place}") is None
            del rows[at]
        code, kind = rng.randrange(CODES), rng.randrange(program.kinds)
        size = rng.choice([0, 1, 2, Decimal("1.5") if program.is_wide else 3])
        wanted = "$duplicate" if any(it["code"] == code for it in rows.values()) else None
        command = f"{place} = Row({code}, {value}, Kind({kind}), {size!r})"
        self.compare(command, found := self.do(command), wanted)
        if found is None:
            rows[at] = {"code": code, "kind": kind, "size": size, "plan": program.plan}
            rows[at]["value"] = eval(value, self.names)

    def draw_call(self, program, subject):
        rng, kind = self.rng, {"key": program.key, "value": program.value}.get(subject, SMALL)
        methods = ["range"] * 2 + ["find"] * (subject != "key")
        methods += ["starting_with"] * kind.hint.startswith(("str", "bytes", "tuple"))
        if (method := rng.choice(methods)) != "range":
            return method, rng.choice(kind.bounds)
        return method, ", ".join(rng.choice(["None", *rng.sample(kind.bounds, 2)]) for _ in "ab")

    def look_up(self, id, program, subject):
        method, arguments = self.draw_call(program, subject)
        rows, step = self.model.rows, self.rng.choice([1, -1])
        source = program.table if subject == "key" else f"by_{subject}"
        call = f"self.{source}.{method}({arguments}, reverse={step < 0})"
        given = eval(f"[{arguments}]", self.names)
        pairs = self.model.scan(program, subject)[::step]
        try:
            keys = [key for value, key in pairs if is_found(value, method, *given)]
        except TypeError:
            wanted = count = "bad-value"
        else:
            is_readable = all(program.can_read(rows[each]) for each in keys)
            wanted, count = keys if is_readable else "unreadable-row", len(keys)
        has_wide_rows = any(type(each["size"]) is not int for each in rows.values())
        if subject == "size" and has_wide_rows and not program.is_wide:
            wanted = count = "unreadable-row"
        self.ask(id, f"[key for key, _ in {call}]", wanted)
        if subject != "key":
            self.ask(id, f"len({call})", count)

    def ask(self, id, code, wanted):
        """Run an expression as a query of one node, or sometimes as a command of the leader."""
        seen = self.running[id][1].SEEN
        if id == self.cluster.leader and self.rng.random() < 0.1:
            found = self.do(f"SEEN.append({code})") or seen.pop()
        else:
            try:
                self.cluster.nodes[id].replica.machine.query(["see", {"code": code}])
                found = seen.pop()
            except Exception as error:
                found = getattr(error, "reason", repr(error))
        self.compare(f"{code} on {id}", found, wanted)

    def compare(self, subject, found, wanted):
        assert found == wanted, f"{subject} gives {found!r}, and the model {wanted!r}"
        self.counts[wanted if type(wanted) is str else "answers"] += 1


@pytest.mark.parametrize("seeds", ci_and_deep([range(2), range(2, 40)], 1), ids=str)
def test_every_node_answers_as_the_plain_model_does(seeds, tmp_path):
    counts = Counter()
    for seed in seeds:
        History(seed, tmp_path, counts).run()
    arrivals = {"by the log", "by a snapshot", "restore"}
    assert counts.keys() >= arrivals | {"answers", "bad-value", "unreadable-row", "$duplicate"}


def search(seconds, first_seed=0):
    counts, end = Counter(), time.monotonic() + seconds
    while time.monotonic() < end:
        with tempfile.TemporaryDirectory() as directory:
            History(first_seed + counts["seeds"], Path(directory), counts).run()
        counts["seeds"] += 1
    print(dict(counts))


if __name__ == "__main__":
    search(*map(int, sys.argv[1:]))
