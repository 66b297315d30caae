"""The page about `Replicated`: its tables of types, and its example through three releases."""

from __future__ import annotations

import re
import runpy
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Literal

import attrs
import pytest
from msgspec import Meta

from raft import IStateMachine
from raft.errors import BadConfiguration
from raft.objects import Replicated, Table, command, migration
from tests.node.deployment import Deployment, roll_out

ROOT = Path(__file__).parents[2]
EXAMPLES = Path(__file__).with_name("frozen_examples")
_, WIDER, OTHER = (ROOT / "docs/earlier-releases/replicated.md").read_text().split("| From | To |")
NAMES = {"Annotated": Annotated, "Decimal": Decimal, "Literal": Literal, "Meta": Meta}


def rows_of(table):
    return re.findall(r"^\| `(.+)` \| `(.+)` \|$", table.replace("\\|", "|"), re.MULTILINE)


def machine_of(annotation):
    hints = {"rows": Table[int, eval(annotation, NAMES)]}
    body = {"rows": attrs.Factory(Table), "__annotations__": hints}
    return IStateMachine(attrs.define(type("Store", (Replicated,), body))())


@pytest.mark.parametrize(("before", "after"), rows_of(WIDER))
def test_a_wider_type_is_compatible(before, after):
    machine_of(after).check_schema(machine_of(before).schema)
    with pytest.raises(BadConfiguration, match="cannot replay"):
        machine_of(before).check_schema(machine_of(after).schema)


@pytest.mark.parametrize(("before", "after"), rows_of(OTHER))
def test_another_type_is_refused(before, after):
    with pytest.raises(BadConfiguration, match="cannot replay"):
        machine_of(after).check_schema(machine_of(before).schema)


FIRST, SECOND = (runpy.run_path(str(EXAMPLES / f"shop_{number}.py")) for number in (1, 2))
Order, Purchase = SECOND["Order"], SECOND["Purchase"]


@attrs.define
class Cleaned(Replicated, version=2):
    purchases: Table[int, Purchase] = attrs.Factory(Table)
    items: Table[tuple[int, int], str] = attrs.Factory(Table)
    by_customer: Table[tuple[str, int], None] = attrs.Factory(Table)

    store = SECOND["Shop"].store

    @migration(2)
    def convert_orders(self) -> None:
        raise NotImplementedError

    @command
    def place(self, number: int, order: Order) -> None:
        self.store(number, order)


def place(cluster, number, name, price, *items):
    order = {"name": name, "price": price, "items": items}
    cluster.write(["place", {"number": number, "order": order}])


def test_the_shop_renames_a_field_changes_a_type_and_splits_a_table():
    with Deployment(FIRST["Shop"]) as cluster:
        place(cluster, 1, "Ada", "2.50", "tea", "milk")
        place(cluster, 2, "Ada", "9", "cake", "jam")
        for id in ("n1", "n2"):
            cluster.install(id, SECOND["Shop"])
            place(cluster, 3, "Bo", "1", id)
        assert cluster.nodes["n1"].replica.machine.query(["spent_by", {"customer": "Bo"}])
        cluster.install("n3")
        cluster.advance(3)
        place(cluster, 2, "Bo", "4", "bun")
        assert cluster.read(["spent_by", {"customer": "Bo"}]) == ["4", "1"]

        with pytest.raises(BadConfiguration):
            cluster.install("n1", Cleaned)
        cluster.install("n1", SECOND["Shop"])
        cluster.advance(2)
        for node in cluster.nodes.values():
            cluster.run(node.take_snapshot())
        roll_out(cluster, Cleaned)
        cluster.advance(3)
        for node in cluster.nodes.values():
            shop = node.replica.machine._instance
            assert shop.purchases[1] == Purchase(customer="Ada", price=Decimal("2.50"))
            assert dict(shop.items) == {(1, 0): "tea", (1, 1): "milk", (2, 0): "bun", (3, 0): "n2"}
            assert list(shop.by_customer) == [("Ada", 1), ("Bo", 2), ("Bo", 3)]
        assert (cluster.failures(), cluster.problems()) == ({}, [])
