"""Loops over held rows and inner commands take linear time, and give the results of plain dicts."""

import copy
import random
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal
from typing import TypedDict

import attrs
import msgspec
import pydantic
import pytest

from raft.objects import Durable, Index, Refusal, Table, command, query
from raft.objects.durable.indexes.container_watch import ContainerWatch
from raft.objects.durable.rows import copying
from raft.objects.durable.values import in_place
from tests.objects.durable.bench import Bench


@dataclass
class Data:
    name: str
    tags: list[str]


@attrs.define
class Slotted:
    name: str
    tags: list[str]


class Struct(msgspec.Struct):
    name: str
    tags: list[str]


class Model(pydantic.BaseModel, validate_assignment=True):
    name: str
    tags: list[str]


class Plain(TypedDict):
    name: str
    tags: list[str]


CALLS = []


def users_of(kind):
    def name_of(_, row):
        CALLS.append(None)
        return row["name"] if kind is Plain else row.name

    class Users(Durable):
        rows: Table[int, kind]
        by_name = Index[str, int, kind]("rows", name_of, unique=True)
        by_tag = Index[str, int, kind](
            "rows", lambda _, it: it["tags"] if kind is Plain else it.tags
        )

        @command
        def fill(self, count: int) -> None:
            for number in range(count):
                self.rows[number] = kind(name=f"N{number}", tags=[])

        @command
        def lower(self, order: list[int]) -> int:
            held, found = list(self.rows.values()), 0
            while order:
                row = held[number := order.pop()]
                found += f"n{number}" not in self.by_name
                if kind is Plain:
                    row["name"] = row["name"].lower()
                    row["tags"].append(f"t{number}")
                else:
                    row.name = row.name.lower()
                    row.tags.append(f"t{number}")
                found += f"n{number}" in self.by_name and len(self.by_tag.find(f"t{number}"))
            return found

        @command
        def tag_through_references(self) -> list[int]:
            lists = [row.tags for row in self.rows.values()]
            counts = [len(self.by_tag.find("x"))]
            for each in lists:
                each.append("x")
                counts.append(len(self.by_tag.find("x")))
            return counts

    return Users


def calls_for(kind, count):
    bench = Bench(users_of(kind))
    bench.proxy.fill(count)
    CALLS.clear()
    assert bench.proxy.lower(random.Random(1).sample(range(count), count)) == 2 * count
    return len(CALLS)


@pytest.mark.parametrize("kind", [Data, Slotted, Struct, Model])
def test_changing_held_records_in_any_order_is_linear_and_leaves_their_class_alone(kind):
    names = "__getattribute__", "__setattr__"
    before = [vars(kind).get(each) for each in names]
    assert calls_for(kind, 200) < 5 * calls_for(kind, 50)
    assert [vars(kind).get(each) for each in names] == before


def test_an_index_runs_only_for_the_changed_ones_of_held_dicts():
    assert calls_for(Plain, 200) < 7 * calls_for(Plain, 50)


class Mixed(TypedDict):
    count: Decimal
    data: Data | None


class Mixtures(Durable):
    rows: Table[int, Mixed]
    by_name = Index[str, int, Mixed]("rows", lambda _, it: it["data"] and it["data"].name)
    by_count = Index[str, int, Mixed]("rows", lambda _, it: str(it["count"]))

    @command
    def fill(self, has_records: bool) -> None:
        for number in range(40):
            self.rows[number] = Mixed(count=Decimal(0), data=Data("", []) if has_records else None)

    def held_in_a_second_run(self):
        held = list(self.rows.values())
        assert ("1" in self.by_count, "new" in self.by_name) == (False, False)
        held[0]["count"] += 1
        return held

    @command
    def rename_for_a_moment(self) -> bool:
        held = self.held_in_a_second_run()
        held[5]["data"].name = "new"
        found = "new" in self.by_name
        held[5]["data"].name = ""
        return found

    @command
    def assign_a_value_without_equality(self) -> bool:
        held = self.held_in_a_second_run()
        held[5]["count"] = Decimal("sNaN")
        found = "sNaN" in self.by_count
        held[5]["count"] = Decimal(0)
        return found

    @command
    def let_go(self) -> int:
        self.held_in_a_second_run()
        return sum("1" in self.by_count and "new" not in self.by_name for _ in range(600))


def test_dicts_that_a_command_has_let_go_are_not_compared_for_ever(monkeypatch):
    sizes, changed = [], ContainerWatch.changed
    monkeypatch.setattr(
        ContainerWatch, "changed", lambda it: sizes.append(len(it.rows)) or changed(it)
    )
    bench = Bench(Mixtures)
    bench.proxy.fill(False)
    assert bench.proxy.let_go() == 600
    assert max(sizes) > 30
    assert max(sizes[-10:]) == 0


@pytest.mark.parametrize("name", ["rename_for_a_moment", "assign_a_value_without_equality"])
def test_a_change_that_the_comparison_of_a_held_dict_misses_is_seen(name):
    bench = Bench(Mixtures)
    bench.proxy.fill(name == "rename_for_a_moment")
    assert getattr(bench.proxy, name)()


def test_a_change_through_an_earlier_reference_is_seen():
    bench = Bench(users_of(Data))
    bench.proxy.fill(40)
    assert bench.proxy.tag_through_references() == list(range(41))


@dataclass
class Invoice:
    lines: list[int] = field(default_factory=list)


class Full(Refusal):
    pass


def add(invoice, pending, number):
    invoice.lines.append(pending.pop())
    if (number + sum(invoice.lines)) % 7 == 0:
        raise Full


class Invoices(Durable):
    invoices: Table[int, Invoice]

    @command
    def add(self, key: int, pending: list[int], number: int) -> None:
        add(self.invoices.setdefault(key, Invoice()), pending, number)

    @command
    def add_all(self, keys: list[int], pending: list[int]) -> list[int]:
        for number, key in enumerate(keys):
            try:
                self.add(key, pending, number)
            except Full:
                self.enqueue("refused", number)
        return pending

    @command
    def append(self, number: int, refused: int) -> None:
        self.invoices.setdefault(0, Invoice()).lines.append(number)
        if number == refused:
            raise Full

    @command
    def append_all(self, count: int, refused: int) -> int:
        for number in range(count):
            try:
                self.append(number, refused)
            except Full:
                continue
        return len(self.invoices[0].lines)

    @command
    def append_unless_full(self, most: int) -> None:
        (lines := self.invoices.setdefault(0, Invoice()).lines).append(0)
        if len(lines) > most:
            raise Full

    @command
    def append_until_it_fits(self, count: int) -> int:
        for most in (*[count] * count, *range(count, 2 * count)):
            with suppress(Full):
                self.append_unless_full(most)
                if most > count:
                    return most
        return 0

    @query
    def lines(self) -> dict[int, list[int]]:
        return {key: each.lines for key, each in self.invoices.items()}


class IndexedInvoices(Invoices):
    by_line = Index[int, int, Invoice]("invoices", lambda _, it: it.lines, unique=True)


@pytest.mark.parametrize("kind", [Invoices, IndexedInvoices])
@pytest.mark.parametrize("seed", range(10))
def test_inner_commands_without_copies_are_undone_all_the_same(monkeypatch, kind, seed):
    rng = random.Random(seed)
    for name in "FREE_ITEMS", "ITEMS_PER_COMMAND", "LARGE_COPIES":
        monkeypatch.setattr(copying, name, rng.choice([0, 1]))
    keys, pending = rng.choices(range(3), k=rng.randrange(5, 30)), rng.sample(range(99), 30)
    bench, model, left, refused = Bench(kind), {}, list(pending), 0
    for number, key in enumerate(keys):
        before = copy.deepcopy((model, left))
        try:
            add(model.setdefault(key, Invoice()), left, number)
        except Full:
            (model, left), refused = before, refused + 1
    assert bench.proxy.add_all(keys, pending) == left
    assert bench.proxy.lines() == {key: each.lines for key, each in model.items()}
    assert bench.read(["usage"])["used"]["items"] == refused


@pytest.mark.parametrize("refused", [-1, 900])
def test_inner_commands_on_a_growing_row_copy_it_a_few_times(monkeypatch, refused):
    content, sizes = in_place._content, []
    monkeypatch.setattr(
        in_place, "_content", lambda it: sizes.append(len(content(it))) or content(it)
    )
    assert Bench(Invoices).proxy.append_all(1000, refused) == 1000 - (refused > 0)
    assert sum(sizes) < 20_000


def test_no_run_goes_on_after_an_inner_command_that_was_not_undone(monkeypatch):
    seen = []
    monkeypatch.setattr(Full, "__init__", lambda _: seen.append(None))
    assert Bench(Invoices).proxy.append_until_it_fits(300) == 301
    assert len(seen) == 2
