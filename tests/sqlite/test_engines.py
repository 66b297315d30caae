"""Only one version of SQLite runs each command."""

from __future__ import annotations

import random
from itertools import count

import pytest

from raft.errors import ConfigurationAbandoned, NotAppended, RaftError, Timeout
from raft.machines.sqlite import SQLiteDatabase
from raft.testing.cluster.world import Outcome
from tests.node.deployment import Deployment
from tests.node.members.test_newcomers import Growing, adding
from tests.tiers import ci_and_deep

pytestmark = pytest.mark.slow


class Old(SQLiteDatabase):
    """Stores which version has run each command."""

    engine = "SQLite 3.40.1"

    def _execute(self, sql, parameters, budget):
        return super()._execute(sql.replace("ENGINE", repr(self.engine)), parameters, budget)


class New(Old):
    engine = "SQLite 3.54.1"


ROWS = ["query", "SELECT * FROM t ORDER BY 1"]


class Shop(Deployment):
    def __init__(self, **options):
        super().__init__(Old, **options)
        self.numbers = count()
        self.write(["execute", "CREATE TABLE t (number PRIMARY KEY, engine)"])

    def command(self):
        return ["execute", f"INSERT INTO t VALUES ({next(self.numbers)}, ENGINE) RETURNING *"]

    def add(self):
        return self.write(self.command())["rows"][0]

    def upgrade(self, id, code=New):
        self.install(id, code)
        self.advance(3)

    def paused(self):
        return [id for id, node in sorted(self.nodes.items()) if node.components.engines.is_paused]

    def local_rows(self, id):
        return self.run(self.nodes[id].read(ROWS, consistency="local"))["rows"]

    def check(self, rows):
        self.advance(5)
        assert (self.paused(), self.failures()) == ([], {})
        assert [self.local_rows(id) for id in self.nodes] == [rows] * len(self.nodes)


@pytest.fixture
def shop():
    with Shop() as made:
        yield made


def test_a_differing_member_pauses_and_counts_towards_the_majority(shop):
    shop.upgrade(id := shop.follower)
    assert (shop.local_rows(id), shop.paused()) == ([], [])
    rows = [shop.add()]
    shop.crash(other := next(it for it in shop.nodes if it not in (id, shop.leader)))
    rows.append(shop.add())
    shop.advance(10)
    assert (shop.paused(), shop.nodes[id].unready()) == ([id], "")
    assert "engine-paused" in shop.problems()
    with pytest.raises(NotAppended, match=f"{id} is paused"):
        shop.local_rows(id)
    shop.upgrade(other, Old)
    shop.upgrade(id, Old)
    shop.check(rows)


def test_a_rolling_upgrade_switches_with_the_majority(shop):
    rows = []
    for id in sorted(shop.nodes, key=lambda id: id == shop.leader):
        shop.crash(id)
        rows.append(shop.add())
        shop.upgrade(id)
        rows.append(shop.add())
    assert [engine for _, engine in rows] == [Old.engine] * 3 + [New.engine] * 3
    shop.check(rows)
    assert shop.problems() == []


def test_an_upgrade_without_writes_copies_nothing(shop):
    rows = [shop.add()]
    for id in list(shop.nodes):
        shop.upgrade(id)
    shop.check([*rows, shop.add()])
    assert not any(node.context.server.snapshot_index for node in shop.nodes.values())


def without_the_only_current_node(shop):
    """Return the stopped leader, and a row that only it has stored."""
    leader, first = shop.leader, shop.follower
    shop.crash(second := next(it for it in shop.nodes if it not in (first, leader)))
    shop.upgrade(first)
    row = shop.add()
    shop.crash(leader)
    shop.upgrade(second)
    shop.advance(5)
    assert len(shop.paused()) == 2
    with pytest.raises(Timeout, match=f"{leader} may have run them") as refused:
        shop.add()
    assert not refused.value.appended
    return leader, row


def test_paused_voters_wait_for_the_one_that_has_run_their_commands(shop):
    leader, row = without_the_only_current_node(shop)
    shop.upgrade(leader)
    shop.check([row, shop.add()])


def test_an_operator_can_do_without_that_voter(shop):
    former, (number, _) = without_the_only_current_node(shop)
    shop._settings["allow_other_sqlite"] = True
    shop.upgrade(shop.leader)
    del shop._settings["allow_other_sqlite"]
    shop.advance(10)
    shop.upgrade(former)
    shop.check([[number, New.engine]])


@pytest.mark.parametrize("seed", ci_and_deep(range(40), 1))
def test_all_nodes_end_with_the_acknowledged_rows(seed):
    rng = random.Random(seed)
    with Shop() as shop:
        writes, codes = [], dict.fromkeys(shop.nodes, Old)
        for _ in range(8):
            id = rng.choice(sorted(codes))
            for step in (lambda: shop.crash(id), lambda: shop.install(id, codes[id])):  # noqa: B023
                codes[id] = rng.choice([Old, New, New])
                for _ in range(rng.randrange(4)):
                    writes.append(Outcome(shop.caller.write(shop.command())))
                    shop.advance(rng.choice([0.001, 0.01, 0.5, 2]))
                step()
        for id in codes:
            shop.upgrade(id)
        shop.advance(30)
        shop.add()
        rows = shop.read(ROWS)["rows"]
        shop.check(rows)
        results = [it.value for it in writes if not isinstance(it.value, RaftError)]
        assert [it for it in results if it["rows"][0] not in rows] == []


def test_a_join_is_refused_if_the_newcomer_would_pause():
    with Growing(Old, [["execute", "CREATE TABLE t (a)"]]) as cluster:
        cluster.start_empty(New)
        with pytest.raises(ConfigurationAbandoned, match=f"it has {New.engine}"):
            cluster.run(adding(cluster))
        cluster.install("n2", Old)
        cluster.run(adding(cluster))
        assert cluster.voters == {"n1", "n2"}
