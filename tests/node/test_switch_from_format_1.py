"""At a class's switch from the format of txraft 0.1, the nodes compare their whole state."""

from __future__ import annotations

import math
import os
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from functools import cached_property
from types import SimpleNamespace

import msgspec
import pytest
from attrs import Factory, define, field, frozen
from twisted.internet.defer import Deferred

from raft import IStateMachine
from raft.cli.all_nodes import Row
from raft.cli.status import problems_in
from raft.errors import Diverged, OutcomeUnknown
from raft.formats import records
from raft.node.upgrades.policy import Upgrades
from raft.objects import Replicated, Table, command, migration, query
from raft.objects.frozen.equal_forms import canonical_form
from raft.objects.frozen.shapes import shape_of, to_plain
from raft.objects.frozen.values import Converter, Use
from raft.replica import Replica, schemas
from tests.node.deployment import SELL, Deployment, Sale, Till, roll_out


@contextmanager
def in_format_1(code, monkeypatch, nodes=3):
    """Yield a cluster that does not switch until `monkeypatch` is undone."""
    monkeypatch.setattr(Upgrades, "may_switch", False)
    with Deployment(code, nodes=nodes) as cluster:
        for node in cluster.nodes.values():
            node.pending.first_schema = lambda it=node.replica.machine: it.compatible_schema
        yield cluster


def switch(cluster, monkeypatch):
    assert {each.replica.machine_version for each in cluster.nodes.values()} == {1}
    assert (cluster.failures(), set(cluster.problems()) - {"other-release"}) == ({}, set())
    monkeypatch.undo()
    # The leader may be the node that stops.
    with suppress(OutcomeUnknown):
        cluster.run(cluster.caller.finalize_upgrade())
    cluster.advance(5)
    assert cluster.nodes[cluster.leader].replica.machine_version == 2


def snapshot(cluster, id):
    cluster.run(cluster.nodes[id].take_snapshot())


@define
class OtherField(Till):
    @command
    def sell(self, price: int) -> None:
        self.total += price + 1
        self.sales[0] = Sale(price)


@define
class OtherRow(Till):
    @command
    def sell(self, price: int) -> None:
        self.total += price
        self.sales[0] = Sale(price + 1)


@define
class OtherKey(Till):
    @command
    def sell(self, price: int) -> None:
        self.total += price
        self.sales[1] = Sale(price)


@define
class Migrating(Till, version=2):
    extra: int = 0

    @migration(2)
    def fill(self) -> None:
        self.extra = 1


@pytest.mark.parametrize("final", [Till, Migrating])
@pytest.mark.parametrize("changed", [OtherField, OtherRow, OtherKey])
def test_a_node_that_has_written_something_else_stops(changed, final, monkeypatch):
    with in_format_1(Till, monkeypatch) as cluster:
        cluster.write(["reset"])
        cluster.install("n1", changed)
        cluster.write(SELL)
        snapshot(cluster, "n1")
        roll_out(cluster, final)
        switch(cluster, monkeypatch)
        assert {id: type(it) for id, it in cluster.failures().items()} == {"n1": Diverged}


@define
class Nonces(Replicated):
    rows: Table[int, bytes] = Factory(Table)

    @command
    def add(self) -> None:
        self.rows[len(self.rows)] = os.urandom(8)


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_restore_before_the_switch_prevents_a_dispute(is_restored, monkeypatch, tmp_path):
    with in_format_1(Nonces, monkeypatch) as cluster:
        cluster.write(["add"])
        if is_restored:
            cluster.run(cluster.caller.backup(tmp_path / "backup"))
            cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
            cluster.advance(2)
            for id in cluster.nodes:
                snapshot(cluster, id)
        switch(cluster, monkeypatch)
        if is_restored:
            roll_out(cluster, Nonces)
        disputed = cluster.nodes[cluster.leader].status()["disputed"]
        assert (cluster.failures(), len(disputed)) == ({}, 0 if is_restored else 3)


@frozen
class Reading:
    level: float = 0
    tags: tuple[str, ...] = ()


@define(frozen=True)
class Escaped:
    text: str = ""

    def __attrs_post_init__(self):
        object.__setattr__(self, "text", self.text.replace("&", "&amp;"))


def meter(level, tags, migrates=False):
    """Return a class whose nodes store equal values in the given forms."""

    @define
    class Meter(Replicated):
        rows: Table[int, Reading] = Factory(Table)
        last: Reading = Reading()
        title: Escaped = field(factory=Escaped)

        @command
        def read(self) -> None:
            self.rows[0] = self.last = Reading(level, tags)
            self.title = Escaped("&")

        @query
        def level(self) -> float:
            return self.rows[0].level

    @define
    class Migrated(Meter, version=2):
        @migration(2)
        def add(self) -> None:
            self.rows[1] = Reading()

    return Migrated if migrates else Meter


def test_what_format_1_stores_in_several_forms_is_no_difference(monkeypatch):
    """A tuple may be built from a set, and a hook may change a field whenever it is loaded."""
    with in_format_1(meter(1, ("a", "b")), monkeypatch) as cluster:
        cluster.write(["read"])
        snapshot(cluster, "n1")
        cluster.install("n1")
        cluster.directory("n2").joinpath("checkpoint").unlink()
        cluster.install("n2", meter(1.0, ("b", "a")))
        cluster.advance(3)
        snapshot(cluster, "n3")
        switch(cluster, monkeypatch)
        cluster.install("n3")
        cluster.advance(3)
        assert (cluster.failures(), cluster.problems(), cluster.read(["level"])) == ({}, [], 1)


@dataclass(frozen=True)
class Name:
    text: str = "a"

    @cached_property
    def upper(self) -> str:
        return self.text.upper()


@define
class Badge(Replicated):
    name: Name = Name()

    @command
    def rename(self) -> None:
        self.name = Name("b")

    @command
    def current(self) -> Name:
        return self.name

    @query
    def shout(self) -> str:
        return self.name.upper


@pytest.mark.parametrize("nodes", [1, 3])
def test_after_the_switch_a_restart_replays_no_entry_of_format_1(nodes, monkeypatch):
    """Under format 1 the result of `current` depends on whether a query has run."""
    with in_format_1(Badge, monkeypatch, nodes) as cluster:
        cluster.write(["rename"])
        for node in cluster.nodes.values():
            cluster.run(node.read(["shout"], consistency="local"))
        cluster.write(["current"])
        switch(cluster, monkeypatch)
        assert min(snapshot_indexes(cluster)) > 0
        roll_out(cluster, Badge)
        assert (cluster.failures(), cluster.problems(), cluster.read(["shout"])) == ({}, [], "B")


def snapshot_indexes(cluster):
    return [each.status()["snapshot_index"] for each in cluster.nodes.values()]


def test_an_idle_node_takes_that_snapshot_once_another_has_ended(monkeypatch):
    with in_format_1(Till, monkeypatch, nodes=1) as cluster:
        cluster.write(SELL)
        snapshots = cluster.nodes["n1"].snapshots
        snapshots.is_taking = True
        switch(cluster, monkeypatch)
        assert snapshot_indexes(cluster) == [0]
        snapshots.is_taking = False
        cluster.advance(2)
        assert snapshot_indexes(cluster) == [cluster.nodes["n1"].replica.last_applied]


def test_a_node_that_has_stopped_before_that_snapshot_takes_it_later(monkeypatch):
    with in_format_1(Till, monkeypatch) as cluster:
        cluster.write(SELL)
        late = cluster.follower
        cluster.nodes[late].snapshots.is_taking = True
        switch(cluster, monkeypatch)
        cluster.install(late)
        cluster.write(SELL)
        cluster.advance(3)
        assert min(snapshot_indexes(cluster)) > 0
        assert (cluster.failures(), cluster.read(["takings"])) == ({}, 500)


def test_nodes_that_differ_at_the_switch_keep_their_logs(monkeypatch):
    with in_format_1(Nonces, monkeypatch) as cluster:
        cluster.write(["add"])
        switch(cluster, monkeypatch)
        assert (cluster.problems(), snapshot_indexes(cluster)) == (["disputed"], [0, 0, 0])


def test_a_requested_snapshot_covers_what_was_applied_since_another_began():
    with Deployment(Till, nodes=1) as cluster:
        cluster.write(SELL)
        node = cluster.nodes["n1"]
        held, call = Deferred(), node.snapshots.threads.call
        node.snapshots.threads = SimpleNamespace(
            call=lambda *it: held.addCallback(lambda _: call(*it))
        )
        first = node.take_snapshot()
        cluster.write(SELL)
        wanted, second = node.replica.last_applied, node.take_snapshot()
        node.snapshots.threads = call.__self__
        held.callback(None)
        assert cluster.run(first) < wanted == cluster.run(second)


def test_a_new_cluster_takes_no_snapshot_at_its_first_schema():
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        cluster.advance(5)
        assert snapshot_indexes(cluster) == [0, 0, 0]


def test_the_status_names_only_the_divergence_of_a_node_that_has_started_again(monkeypatch):
    with in_format_1(Till, monkeypatch) as cluster:
        cluster.write(["reset"])
        wrong = cluster.follower
        cluster.install(wrong, OtherField)
        cluster.write(SELL)
        switch(cluster, monkeypatch)
        stopped = cluster.nodes[wrong].status()
        cluster.crash(wrong)
        # The others forget the divergence, and find the node unreachable.
        roll_out(cluster, Till)
        cluster.advance(20)
        statuses = {id: node.status() for id, node in cluster.nodes.items()} | {wrong: stopped}
        found = problems_in([Row(id, id, status) for id, status in statuses.items()])
        assert [each["kind"] for each in found if each["node"] == wrong] == ["diverged"]
        assert "ADDRESS" not in found[0]["remedy"][-1]["run"]


def test_the_first_schema_has_one_digest_also_after_an_empty_snapshot_of_txraft_0_1():
    fresh, loaded = Replica(IStateMachine(Till())), Replica(IStateMachine(Till()))
    loaded.class_machine.assume_format_1()
    for each in (fresh, loaded):
        payload = schemas.switch_payload(each.machine)
        each.apply(records.encode(1, 1, 0, records.Kind.SCHEMA, payload))
    assert fresh.digest == loaded.digest


def test_a_migration_takes_such_forms_in_other_rows_for_no_difference(monkeypatch):
    with in_format_1(meter(1, ()), monkeypatch) as cluster:
        cluster.write(["read"])
        cluster.directory("n2").joinpath("checkpoint").unlink()
        cluster.install("n2", meter(1.0, ()))
        cluster.advance(3)
        snapshot(cluster, "n2")
        roll_out(cluster, meter(1, (), migrates=True))
        switch(cluster, monkeypatch)
        assert (cluster.failures(), cluster.problems()) == ({}, [])


@dataclass(frozen=True)
class Checked:
    price: int
    name: str
    total: int = 0

    def __post_init__(self):
        object.__setattr__(self, "total", self.total or self.price)


@pytest.mark.parametrize("row", [{"price": 0, "name": "a"}, {"price": 2, "name": "a"}])
def test_the_check_of_a_hook_makes_no_classes_for_each_old_row(row, monkeypatch):
    shape, content = shape_of(Checked, "row"), msgspec.msgpack.encode(row)
    converter = Converter(Checked, "row", Use.STORED, shape, shape)
    converter.check_stored(content)
    monkeypatch.delattr(msgspec, "defstruct")
    converter.check_stored(content)


@dataclass(frozen=True)
class Tariff:
    name: str
    fee: int = 5


class Terms(msgspec.Struct, frozen=True, omit_defaults=True):
    name: str
    currency: str = "EUR"


@pytest.mark.parametrize("kind", [Tariff, Terms])
def test_a_node_that_loads_a_snapshot_of_format_1_gives_the_same_results(kind, monkeypatch):
    """These records leave out a default, unless they were decoded with it."""

    def choose(self, record):
        self.current = record

    def order(self):
        self.orders[len(self.orders)] = self.current
        return self.current

    choose.__annotations__ = {"record": kind, "return": None}
    order.__annotations__ = {"return": kind | None}
    body = {"current": None, "orders": Factory(Table), "choose": command(choose)}
    body["order"] = command(order)
    body["__annotations__"] = {"current": kind | None, "orders": Table[int, kind | None]}
    code = define(type("Shop", (Replicated,), body))
    with in_format_1(code, monkeypatch) as cluster:
        cluster.write(["choose", {"record": {"name": "a"}}])
        for id in ("n1", "n2"):
            snapshot(cluster, id)
        cluster.install("n1")
        cluster.write(["order"])
        cluster.advance(3)
        switch(cluster, monkeypatch)
        roll_out(cluster, code)
        assert (cluster.failures(), cluster.problems()) == ({}, [])


@frozen
class Limits:
    most: float = math.inf
    reading: Reading = Reading(math.nan, ("a",))
    mark: str = "$inf"
    key: bytes = b"\xff"


NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
EAST = timezone(timedelta(hours=5))


@pytest.mark.parametrize(
    ("kind", "first", "second", "is_equal"),
    [
        (Tariff, {"name": "a"}, {"fee": 5, "name": "a"}, True),
        (Tariff, {"name": "a", "cached": 1}, {"name": "a", "fee": 5}, True),
        (Tariff, {"name": "a"}, {"name": "a", "fee": 6}, False),
        (Reading, {}, {"level": 0.0, "tags": []}, True),
        (Limits, {}, Limits(), True),
        (Reading | None, None, {}, False),
        (tuple[float, ...], [math.nan, -1.0], [-math.nan, -1], True),
        (tuple[int, ...], [1, -2, 300], [300, 1, -2], True),
        (tuple[int | str, ...], [1, "a"], ["a", 1], True),
        (tuple[int, int], [1, 2], [2, 1], False),
        (datetime, NOON, NOON.astimezone(EAST), False),
        (datetime, datetime.min.replace(tzinfo=EAST), NOON, False),
    ],
)
def test_stored_values_are_compared_by_what_they_decode_to(kind, first, second, is_equal):
    canonical = canonical_form(shape_of(kind, "value"), ignores_order=True)
    one, other = (canonical(msgspec.msgpack.encode(to_plain(each))) for each in (first, second))
    assert (one == other) is is_equal
