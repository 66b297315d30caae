"""A typed codec refuses a misnamed field, and accepts the fields of other releases."""

import sys

import msgspec
import pytest

from raft.codec import PLAIN, Codec
from raft.errors import BadCommand
from raft.formats.records import Kind, encode
from raft.replica import Replica
from tests.node.deployment import Adder


class Line(msgspec.Struct):
    count: int = 1


class Order(msgspec.Struct, tag=True, rename="camel"):
    lines: list[Line] = []
    sales_discount: int = 0


CODEC = Codec(Order)


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"rebate": 10}, "Order has no field 'rebate'"),
        ({"lines": [{"amount": 2}]}, "Line has no field 'amount'"),
    ],
)
def test_an_unknown_field_in_place_of_a_known_one_is_refused(fields, text):
    with pytest.raises(BadCommand, match=f"{text}.*added or dropped.*as long as any client sends"):
        CODEC.check(PLAIN.encode({"type": "Order", **fields}))


@pytest.mark.parametrize("fields", [{}, {"lines": [], "salesDiscount": 0, "added": 1}])
def test_a_missing_or_a_further_field_is_accepted(fields):
    assert CODEC.decode(PLAIN.encode({"type": "Order", **fields})) == Order()


def test_such_a_command_in_the_log_is_still_applied():
    replica = Replica(machine := Adder(), CODEC)
    replica.apply(encode(1, 1, 0, Kind.COMMAND, PLAIN.encode({"type": "Order", "rebate": 10})))
    assert machine.total == 1


class Parcel(msgspec.Struct, tag=True):
    items: list[Order | int | None] = msgspec.field(default_factory=lambda: [1, 2])
    by_name: dict[str, tuple[int, Line]] = {}


@pytest.mark.parametrize(
    "fields",
    [
        {"items": [None, 1, {"type": "Order"}, {"type": "Order", "lines": [{}, {"amount": 2}]}]},
        {"by_name": {"a": [1, {}], "b": [2, {"amount": 2}]}},
    ],
)
def test_it_is_found_among_other_values(fields):
    parcels = [{"type": "Parcel"}, {"type": "Parcel", **fields}]
    with pytest.raises(BadCommand, match="Line has no field 'amount'"):
        Codec(list[Parcel]).check(PLAIN.encode(parcels))


@pytest.mark.parametrize("line", [{"count": 1}, {}, {"count": 1, "added": 2}])
def test_no_python_code_runs_for_each_record_of_a_large_command(line):
    lines = [line] * 10_000
    payload, events = PLAIN.encode({"type": "Order", "lines": lines, "salesDiscount": 0}), []
    former = sys.getprofile()
    sys.setprofile(lambda *_: events.append(None))
    try:
        CODEC.check(payload)
    finally:
        sys.setprofile(former)
    assert len(events) < 500


class Sorted(msgspec.Struct):
    by_name: dict[str, Order | Parcel]

    def __post_init__(self):
        self.by_name = dict(sorted(self.by_name.items()))


def test_a_hook_may_reorder_a_dict():
    given = {"b": {"type": "Order", "lines": []}, "a": {"type": "Parcel", "items": []}}
    assert list(Codec(Sorted).decode(PLAIN.encode({"by_name": given})).by_name) == ["a", "b"]


def test_a_dict_within_a_struct_is_checked_when_it_is_encoded():
    with pytest.raises(BadCommand, match="Line has no field 'amount'"):
        CODEC.encode(Order([{"amount": 2}]))
