"""A checksum covers all data and no form, however the values fall into batches."""

import random
import threading
import uuid
from collections import defaultdict
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from raft.replica.check import survey
from raft.replica.check.checksums import checksum, other_forms
from raft.replica.check.survey import Survey
from tests.tiers import ci_and_deep

LEAVES = [None, 0, -1, -2, 1, True, False, 0.5, float("nan"), 2**61, 2**61 - 1, "", "a", b"a", b""]
LEAVES += Decimal(-1), Decimal(-2)


@dataclass
class Row:
    name: object
    more: object


def value_of(rng, depth):
    def some(count=None):
        return [value_of(rng, depth - 1) for _ in range(count or rng.randrange(4))]

    makers = [
        some,
        lambda: dict(zip(rng.sample(["name", "a", "b", 1], 3), some(), strict=False)),
        lambda: {at: {"name": rng.choice(LEAVES), "a": at} for at in range(rng.choice([5, 70]))},
        lambda: [[rng.choice(LEAVES), at] for at in range(5)],
        lambda: Row("", *some(1)),
        lambda: set(rng.sample(["a", "b", 1, 2, (1, 2)], 2)),
    ]
    return rng.choice(makers)() if depth and rng.random() < 0.8 else rng.choice(LEAVES)


def rebuilt(value, rng, leaf=lambda it: it):
    """Return the same data in another form."""
    if isinstance(value, dict):
        items = [(key, rebuilt(it, rng, leaf)) for key, it in value.items()]
        return dict(rng.sample(items, len(items)))
    if isinstance(value, list):
        return rng.choice([list, tuple])(rebuilt(it, rng, leaf) for it in value)
    if isinstance(value, Row):
        return Row(value.name, rebuilt(value.more, rng, leaf))
    return leaf(float(value) if type(value) is int and abs(value) < 99 else value)


@pytest.mark.parametrize("seed", ci_and_deep(range(40), 3))
def test_the_form_does_not_count_and_each_value_does(seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(survey, "_BATCH", rng.choice([7, 100, 2048]))
    for _ in range(20):
        value, leaves = value_of(rng, 4), []
        same = rebuilt(value, rng, lambda it, leaves=leaves: leaves.append(it) or it)
        assert checksum(value) == checksum(same)
        if leaves:
            at = rng.randrange(len(leaves))
            # Each of the leaves has a checksum of its own.
            others = [it for it in LEAVES if checksum(it) != checksum(leaves[at])]
            leaves[at], rest = rng.choice(others), iter(leaves)
            assert checksum(value) != checksum(rebuilt(value, rng, lambda _, it=rest: next(it)))


def test_each_simple_value_has_its_own_checksum():
    assert len({checksum([each]) for each in LEAVES}) == len(LEAVES)


@pytest.mark.parametrize("size", [3, 100, 5000])
def test_two_rows_cannot_swap_their_keys(size):
    rows = {number: number for number in range(size)}
    swapped = (rows | {0: at, at: 0} for at in range(1, min(size, 20)))
    assert checksum(rows) not in map(checksum, swapped)


def test_the_list_of_a_nested_object_belongs_to_its_row():
    def users(*roles):
        return {number: Row("", Row("", each)) for number, each in enumerate(roles)}

    others = users(["admin"], [], []), users(["admin"], [], ["admin"]), users([], ["admin"], [])
    assert len({checksum(each) for each in (users(["admin"], ["admin"], []), *others)}) == 4


def test_an_iterator_counts_with_its_position_and_its_end():
    next(advanced := iter(range(1000)))
    assert checksum(advanced) == checksum(iter(range(1, 1000))) != checksum(iter(range(1, 500)))
    assert checksum(ids := iter(uuid.uuid4, None)) == checksum(ids)


def test_rows_that_refer_to_each_other_equal_their_copies():
    rows = [{"friend": None} for _ in range(5)]
    for row in rows[1:]:
        row["friend"] = rows[0]
    assert checksum(rows) == checksum(rebuilt(rows, random.Random(1), lambda it: it)[:])


def test_a_cycle_of_containers_ends_and_its_data_counts():
    def tree(name):
        root = {"children": []}
        root["children"] += ({"parent": root, "name": each} for each in ("a", name))
        return root

    assert checksum(tree("b")) == checksum(tree("b")) != checksum(tree("c"))


def test_objects_of_the_process_and_looked_up_items_do_not_count():
    locks = {number: threading.Lock() for number in range(100)}
    assert checksum(locks | {"a": 1}) == checksum({"a": 1})
    assert checksum([[1, locks[0]]] * 5) == checksum([[1]] * 5)
    assert checksum(defaultdict(list, a=[1], b=[])) == checksum(defaultdict(list, a=[1]))


NOON = datetime(2030, 1, 1, 12, tzinfo=ZoneInfo("Europe/Berlin"))
MANY = {f"key {number}": number for number in range(5000)}
FORMS = {
    "self.v[...] was a tuple, and is a list": ([[1]] * 3000 + [(1,)], [[1]] * 3001),
    "self.v['name'] was an int, and is a float": ({"name": 5}, {"name": 5.0}),
    "self.v has its keys in another order": (MANY, dict(sorted(MANY.items()))),
    "self.v[...] has its keys in another order": ([{"a": 1, "b": 1}] * 9, [{"b": 1, "a": 1}] * 9),
    "self.v has come back with another precision or time zone": (
        NOON,
        NOON.astimezone(timezone(timedelta(hours=1))),
    ),
}


@pytest.mark.parametrize("text", FORMS)
def test_another_form_is_named_without_its_data(text):
    before, after = (Survey(each, "self.v", words={"name"}) for each in FORMS[text])
    assert before.checksum == after.checksum
    assert [each.text for each in other_forms("v", before, after)] == [text]
    assert not list(other_forms("v", before, before))
