"""A codec without types refuses a value that would not come back equal."""

import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import msgspec
import pytest

from raft.codec import PLAIN, Codec
from raft.errors import BadCommand, CommandTooLarge
from raft.machines.sqlite import SQLiteDatabase
from raft.testing import InProcessCluster, SimCluster
from tests.node.deployment import Adder

Colour = enum.Enum("Colour", {"RED": "red"})
Level = enum.IntEnum("Level", {"HIGH": 3})
Word = enum.StrEnum("Word", {"YES": "yes"})
Point = dataclasses.make_dataclass("Point", ["x"], frozen=True)


class Price(msgspec.Struct, frozen=True):
    amount: Decimal


INEXACT = [
    (Decimal("1.5"), "cents"),
    (UUID(int=5), "str(value)"),
    (date(2030, 1, 1), "isoformat()"),
    (time(8), "isoformat()"),
    (datetime.fromisoformat("2030-01-01"), "2030-01-01 00:00:00"),
    (timedelta(1), "total_seconds()"),
    (Colour.RED, "its value"),
    (frozenset({1}), "sorted(value)"),
    (Point(1), "a dict"),
    (Price(Decimal(1)), "a dict"),
]


@pytest.mark.parametrize(("value", "remedy"), INEXACT, ids=lambda each: type(each).__name__)
def test_a_value_that_would_change_is_refused_at_any_depth(value, remedy):
    for command in ["set", value], ("set", {"a": [value]}), ["set", {value: 1}], [0] * 20 + [value]:
        with pytest.raises(BadCommand) as raised:
            PLAIN.encode(command)
        assert type(value).__name__ in str(raised.value)
        assert remedy in str(raised.value)
        assert Codec(Any).encode(command) == PLAIN.encode_result(command)


@pytest.mark.parametrize(
    "value", [Level.HIGH, Word.YES, bytearray(1), datetime(2030, 1, 1, tzinfo=UTC), {(1, 2): 3}]
)
def test_a_value_that_comes_back_equal_passes(value):
    assert PLAIN.decode(PLAIN.encode(("set", value))) == ["set", value]


def test_a_struct_is_a_command_for_a_typed_node():
    assert Codec(Price).decode(PLAIN.encode(Price(Decimal(1)))) == Price(Decimal(1))


def test_size_and_depth_are_checked_before_the_types():
    (cycle := []).append(cycle)
    with pytest.raises(BadCommand, match="contains itself"):
        PLAIN.encode(cycle)
    with pytest.raises(CommandTooLarge):
        PLAIN.encode([[[bytes(1 << 20)] * 1000] * 1000])


def test_every_kind_of_caller_gets_the_refusal():
    with SimCluster(Adder, nodes=1) as simulated, pytest.raises(BadCommand, match="Decimal"):
        simulated.write([Decimal(1)])
    with InProcessCluster(SQLiteDatabase, nodes=1) as cluster:
        for caller in cluster.client(), cluster.nodes["n1"]:
            with pytest.raises(BadCommand, match="Decimal"):
                cluster.run(caller.read(["query", "SELECT 5000 <= ?", (Decimal(100),)]))
    with InProcessCluster(nodes=1) as cluster:
        c = cluster.blocking_coordination()
        with pytest.raises(BadCommand, match="a set would not come back equal"):
            c.set("k", {"field": {"ann"}})
        assert c.get("k") is None


def test_a_duration_of_coordination_may_be_a_timedelta():
    minute = timedelta(minutes=1)
    with InProcessCluster(nodes=1) as cluster:
        c = cluster.blocking_coordination()
        c.set("k", 1, ttl=minute)
        c.schedule("t", at=cluster.date + minute, every=minute, operation=["add", "n", 1])
        (queue := c.queue("q")).put(1, delay=minute)
        assert c.lease(minute).seconds == 60
        assert c.lock("x").acquire(minute).release()
        cluster.advance(55)
        assert (c.get("k").value, c.get("n"), queue.counts()["delayed"]) == (1, None, 1)
        item = queue.get(seconds=minute, timeout=minute)
        assert (item.extend(minute), item.back(minute)) == (True, True)
        cluster.advance(5)
        assert (c.get("k"), c.get("n").value, queue.counts()["delayed"]) == (None, 1, 1)
