"""The comparison of two releases by columns, and the forms in which a state may come back."""

import pickle
from array import array
from collections import Counter
from copy import deepcopy
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import msgspec
import pytest

from raft.replica.check.checksums import values_differ
from raft.replica.check.columns import (
    columns_of,
    named,
    only_saved,
    rewritten,
    shrunk,
    vanished,
    words_of,
)
from raft.replica.check.verdict import Original

KEYS = {"name", "phone", "tel", "count", "currency"}


class Machine:
    def __init__(self, **values):
        vars(self).update(values)

    transient_attributes = ("cache",)


def columns(**values):
    return msgspec.structs.replace(columns_of(Machine(**values), KEYS), blank=frozenset())


def records(rows, /, **namespace):
    return [make_dataclass("Row", row, namespace=namespace)(**row) for row in rows]


def users(**more):
    names = "ada", "bob", "cy"
    return [
        {"name": name} | {field: it[at] for field, it in more.items() if it[at] is not ...}
        for at, name in enumerate(names)
    ]


LOSSES = {
    "an attribute": ({"rows": [1], "tags": {"a"}}, {"rows": [1]}, "self.tags"),
    "a scalar": ({"rows": [1], "total": 7}, {"rows": [1]}, "self.total"),
    "a key": ({"rows": users(phone="123")}, {"rows": users()}, "self.rows[...]['phone']"),
    "a flag of some rows": (
        {"rows": users(phone=[True, True, ...])},
        {"rows": users()},
        "self.rows[...]['phone']",
    ),
    "a field of one row": (
        {"rows": records(users(phone=[None, "1", None]))},
        {"rows": records(users())},
        "self.rows[...].phone",
    ),
}
HARMLESS = {
    "a default": ({"rows": users(currency=["EUR"] * 3)}, {"rows": users()}),
    "an unused float": ({"rows": records(users(count=[0.0] * 3))}, {"rows": records(users())}),
    "an empty attribute": ({"rows": [1], "tags": set()}, {"rows": [1]}),
    "a renamed attribute": ({"rows": [1]}, {"items": [1]}),
    "a renamed key": ({"rows": users(phone="123")}, {"rows": users(tel="123")}),
    "another class of rows": ({"rows": users()}, {"rows": records(users())}),
    "a declared attribute": ({"rows": [1], "cache": [2]}, {"rows": [1]}),
    "a field that is now a property": (
        {"rows": records(users(phone="123"))},
        {"rows": records(users(), phone=property())},
    ),
    "a declared field": (
        {"rows": records(users(phone="123"))},
        {"rows": records(users(), transient_attributes=["phone"])},
    ),
}


@pytest.mark.parametrize(("before", "now", "place"), LOSSES.values(), ids=LOSSES)
def test_a_loss_is_named(before, now, place):
    assert named(shrunk(columns(**before), columns(**now))) == place
    assert named(vanished(columns(**before), columns(**now), Counter())) == place


@pytest.mark.parametrize(("before", "now"), HARMLESS.values(), ids=HARMLESS)
def test_a_harmless_release_has_lost_nothing(before, now):
    assert shrunk(columns(**before), columns(**now)) == []
    assert vanished(columns(**before), columns(**now), Counter()) == []


def test_at_one_entry_a_field_that_is_reset_or_a_shorter_tuple_is_a_loss():
    before, now = columns(rows=users(phone="123")), columns(rows=users(phone="???"))
    assert named(shrunk(before, now)) == "self.rows[...]['phone']"
    assert named(shrunk(columns(rows=[(1, 2, 3)]), columns(rows=[(1, 2)]))) == "self.rows[...]"


def test_at_a_later_entry_commands_may_have_removed_rows_and_keys():
    before = columns(rows=users(phone="123")).to_store(Counter(phone=2))
    assert vanished(before, columns(rows=[]), Counter()) == []
    assert vanished(before, columns(rows=users()), Counter(phone=2)) == []
    # The older release has that word for another purpose.
    assert vanished(before, columns(rows=users()), Counter(phone=1)) == ["self.rows[...]['phone']"]


def test_a_blank_field_may_have_been_filled_since_it_was_counted():
    before = columns_of(Machine(rows=users(phone=[None] * 3), tags=set(), limit=5), KEYS)
    before, now = before.changed_from(before), columns(rows=users())
    assert named(vanished(before, now, Counter())) == "self.rows[...]['phone'], self.tags"


def test_only_the_attributes_that_a_snapshot_uses_have_data():
    class Saves(Machine):
        def snapshot(self):
            return [repr([(each, self.phones[each]) for each in self.rows]).encode()]

    machine = Saves(rows=["a"], phones={"a": "1"}, index={"1": "a"})
    before = only_saved(columns_of(machine, KEYS), machine)
    assert shrunk(before, columns(rows=["a"], phones={"a": "1"})) == []
    assert named(shrunk(before, columns(rows=["a"]))) == "self.phones"


def test_a_property_of_one_class_hides_no_table_of_that_name():
    owners = records(users(), rows=property())
    before, now = (columns(rows=it, owners=owners) for it in (users(phone="123"), users()))
    assert named(shrunk(before, now)) == "self.rows[...]['phone']"


def test_values_that_swap_their_keys_are_rewritten_but_no_added_field_or_order():
    before = columns(rows={"a": {"count": 1}, "b": {"count": 2}})
    swapped = columns(rows={"a": {"count": 2}, "b": {"count": 1}})
    assert named(rewritten(before, swapped)) == "self.rows[...]['count']"
    assert not rewritten(before, columns(rows={"b": {"count": 2.0, "tel": 1}, "a": {"count": 1}}))


def test_cycles_and_long_chains_end():
    ring = []
    ring.append(ring)
    chain = None
    for value in range(5000):
        chain = Node(value, None, chain)
    assert columns(ring=ring, chain=chain).by_name["self.chain -> Node.key|int"].size > 4990


SECRET = "token-" + str(0x1F)


def test_only_the_code_names_a_column():
    assert {"currency", "transient_attributes"} <= (words := words_of(Machine())).keys()
    assert SECRET not in words
    assert SECRET not in repr(columns_of(Machine(rows={SECRET: {SECRET: 1}}), words))


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (5, 5.0),
        (Decimal("2.50"), Decimal("2.5")),
        ([1] * 1000, [1.0] * 1000),
        (array("q", range(1000)), array("d", range(1000))),
        (
            datetime(2030, 1, 1, 1, tzinfo=timezone(timedelta(hours=1))),
            datetime(2030, 1, 1, tzinfo=UTC),
        ),
    ],
)
def test_only_an_exact_checksum_tells_equal_values_apart(one, other):
    assert values_differ({"a": one}, {"a": other})
    assert not values_differ({"a": one}, {"a": other}, is_exact=False)


@pytest.mark.parametrize(
    ("one", "other"),
    [(5, 5.5), (Decimal(5), 5.0), (b"ab", b"ba"), ([0] * 999 + [1], [1] + [0] * 999)],
)
def test_other_values_differ(one, other):
    assert values_differ([one], [other], is_exact=False)


@dataclass
class Node:
    key: int
    left: object = None
    right: object = None


@dataclass
class Link:
    key: int
    next: object = None


LEANING, BALANCED = Node(1, None, Node(2, None, Node(3))), Node(2, Node(1), Node(3))
REBUILT = {
    "an index": ({"index": {"a": {1}, "b": set()}}, {"index": {"a": {1}}}, (), []),
    "a saved dict": (
        {"index": {"a": {1}, "b": set()}},
        {"index": {"a": {1}}},
        ["index"],
        ["index"],
    ),
    "empty groups": ({"index": {"b": set()}}, {"index": {}}, (), ["index"]),
    "a tree": ({"root": LEANING}, {"root": BALANCED}, (), []),
    "its holder": ({"tree": Link(3, LEANING)}, {"tree": Link(3, BALANCED)}, (), []),
    "a smaller tree": ({"root": LEANING}, {"root": Node(2, Node(1))}, (), ["root"]),
    "a reversed list": ({"root": Link(1, Link(2))}, {"root": Link(2, Link(1))}, (), ["root"]),
    "a queue": ({"all": [1, 2, 3], "at": 2}, {"all": [3], "at": 0}, ["all", "at"], []),
    "its wrong end": (
        {"all": [1, 2, 3], "at": 2},
        {"all": [1], "at": 0},
        ["all", "at"],
        ["all", "at"],
    ),
}


@pytest.mark.parametrize(("before", "after", "saved", "lost"), REBUILT.values(), ids=REBUILT)
def test_three_structures_may_be_rebuilt(before, after, saved, lost):
    class Saves:
        def snapshot(self):
            return [repr([getattr(self, name) for name in saved]).encode()]

    original, empty = Saves(), Saves()
    vars(original).update(deepcopy(before))
    verdict = Original(original, ()).judge(empty, lambda: vars(empty).update(after))
    assert verdict.lost == lost


def test_a_pickled_data_frame_comes_back_equal():
    frame = pytest.importorskip("pandas").DataFrame({"price": [1.5, 2.5], "name": ["a", "b"]})
    assert not values_differ(frame, pickle.loads(pickle.dumps(frame)))
    assert values_differ(frame, frame.assign(price=[1.5, 3.5]))
