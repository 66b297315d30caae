"""Random commands get the same results from indexes as from scans, through crashes and deploys."""

import random
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

import pytest
from twisted.internet.defer import DeferredList

from raft.errors import CommandError
from raft.objects import Duplicate, Durable, Index, Refusal, Table, command, query
from raft.objects.durable.indexes import building, tracking
from raft.objects.durable.rows import unit
from raft.objects.durable.state import index_entries as entries
from tests.node.deployment import Deployment
from tests.objects.durable.bench import Bench
from tests.tiers import ci_and_deep

KEYS, NAMES, TAGS = 30, 80, 4


@dataclass
class Row:
    name: int
    tags: list[int]


class Undo(Refusal): ...


class Scanning(Durable):
    rows: Table[int, Row]
    levels: Table[int, int]

    def look_up(self, kind, value):
        if kind == 2:
            return [key for key, it in self.levels.items() if it == value % TAGS]
        if kind == 1:
            return [key for key, it in self.rows.items() if value % TAGS in it.tags]
        return [
            key
            for _, key in sorted((it.name, at) for at, it in self.rows.items() if it.name < value)
        ]

    def tagged(self, tag):
        for key in self.look_up(1, tag):
            if key in self.rows and tag in self.rows[key].tags:
                yield key, self.rows[key]

    @query
    def everything(self) -> list[list[int]]:
        return [self.look_up(kind, NAMES + at) for kind in range(3) for at in range(TAGS)]

    @command
    def work(self, seed: int, depth: int = 0) -> list[list[int]]:
        return self.steps(random.Random(seed), depth)

    def steps(self, rng, depth):
        seen, held = [], []
        for _ in range(rng.randint(1, 14 - 5 * depth)):
            key, name, tag = rng.randrange(KEYS), rng.randrange(NAMES), rng.randrange(TAGS)
            match rng.randrange(14):
                case 0 | 1:
                    self.rows[key] = Row(name, [tag, name % TAGS])
                case 2:
                    self.rows.pop(key, None)
                case 3 if key in self.rows:
                    self.rows[key].name = name
                case 4:
                    self.levels[key % 3] = tag % 2
                case 5 if not depth:
                    held = [it for _, it in self.rows.range(key)]
                case 6 if held:
                    row = held.pop(name % len(held))
                    row.tags[:], row.name = [tag], name
                case 7 | 8 if depth < 2:
                    with suppress(Refusal):
                        seen += self.work(rng.getrandbits(32), depth + 1)
                case 9:
                    for at, row in self.tagged(tag):
                        seen.append([at])
                        self.rows.get(at + 1, row).tags = [(at + name) % TAGS]
                case _:
                    seen.append(self.look_up(key % 3, name))
        if rng.random() < (0.4 if depth else 0.1):
            raise Undo(repr(seen))
        return seen


class Checking(Scanning):
    """The model of a unique index."""

    def steps(self, rng, depth):
        before = {(key, it.name) for key, it in self.rows.items()}
        if not depth:
            STORED[:] = before
        seen = super().steps(rng, depth)
        counts = Counter(it.name for it in self.rows.values())
        gained = {(key, it.name) for key, it in self.rows.items()} - before - {*STORED}
        if any(counts[name] > 1 for _, name in gained):
            raise Duplicate("by_name")
        return seen


STORED = []


class Indexed(Scanning):
    by_name = Index[int, int, Row]("rows", lambda _, it: it.name, unique=True)
    by_tag = Index[int, int, Row]("rows", lambda _, it: it.tags)
    by_level = Index[int, int, int]("levels", lambda _, it: it)

    def look_up(self, kind, value):
        index = self.by_name, self.by_tag, self.by_level
        found = index[kind].find(value % TAGS) if kind else self.by_name.range(None, value)
        return [key for key, _ in (found[: len(found)] if value % 2 else found)]

    def tagged(self, tag):
        return self.by_tag.find(tag)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(entries, "LEAF_ENTRIES", 3)
    monkeypatch.setattr(entries, "RUN_ENTRIES", 5)
    monkeypatch.setattr(entries, "PIECE_ENTRIES", 2)
    monkeypatch.setattr(entries, "MERGED_PIECES", 2)
    monkeypatch.setattr(building, "BATCH_ROWS", 4)
    monkeypatch.setattr(building, "STEP_ROWS", 3)
    monkeypatch.setattr(building, "WARM_ROWS", 8)
    monkeypatch.setattr(tracking, "FEW_ROWS", 5)
    monkeypatch.setattr(unit, "KEPT_ROWS", 10)


def outcome(bench, request):
    try:
        return bench.write(request)
    except CommandError as error:
        return str(error)


@pytest.mark.parametrize("seed", ci_and_deep(range(40), 2))
def test_look_ups_equal_scans_at_each_stage_of_a_build(seed):
    rng, model, real, duplicates = random.Random(seed), Bench(Checking), Bench(Indexed), 0
    for _ in range(250):
        request = ["work", {"seed": rng.getrandbits(32)}]
        wanted = outcome(model, request)
        assert outcome(real, request) == wanted
        duplicates += "$duplicate" in wanted
        match rng.randrange(12):
            case 0:
                real.machine.store.indexes.clear()
            case 1:
                assert real.proxy.everything() == model.proxy.everything()
            case 2 | 3 | 4:
                real.machine.indexes.step(bool)
    assert duplicates


@pytest.mark.parametrize("seed", ci_and_deep(range(20), 1))
def test_look_ups_equal_scans_through_crashes_deploys_and_rollbacks(seed):
    rng, model = random.Random(seed), Bench(Scanning)
    with Deployment(Indexed) as cluster:
        for _ in range(12):
            id = rng.choice([cluster.leader or "n1", cluster.follower])
            cluster.install(id, rng.choice([Indexed, Indexed, Scanning]))
            cluster.advance(2)
            has_indexes = cluster.nodes[cluster.leader].replica.machine.indexes is not None
            model = Bench(Checking if has_indexes else Scanning, model)
            requests = [["work", {"seed": rng.getrandbits(32)}] for _ in range(20)]
            found = cluster.run(DeferredList(map(cluster.caller.write, requests), consumeErrors=1))
            wanted = [outcome(model, each) for each in requests]
            assert [it if is_right else str(it.value) for is_right, it in found] == wanted
            cluster.advance(1)
            for node in cluster.nodes.values():
                assert [
                    *map(list, node.replica.machine.query(["everything"]))
                ] == model.proxy.everything()
