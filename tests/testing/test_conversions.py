"""The test clusters warn of a value that reaches a state machine as another type."""

import dataclasses
import enum
import warnings
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest
from pytest_twisted import ensureDeferred

import raft
from raft.codec import Codec
from raft.errors import BadCommand
from raft.machines.kv import KeyValueStore
from raft.testing import InProcessCluster, SimCluster
from tests.node.deployment import Adder


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntEnum):
    HIGH = 3


@dataclasses.dataclass
class Point:
    x: int


class Price(msgspec.Struct):
    amount: Decimal


def new_class(**attributes):
    def apply(self, command, context):
        return type(command[0]).__name__ if isinstance(command, list) else None

    return type("Types", (Adder,), {"apply": apply, **attributes})


@pytest.fixture
def warned():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield lambda: [str(each.message) for each in caught if "reaches" in str(each.message)]


@pytest.mark.parametrize(
    ("value", "arrives", "count"),
    [
        *((each, "str", 1) for each in (Colour.RED, Decimal("1.5"), UUID(int=5), time(8))),
        *(
            (each, "str", 1)
            for each in (timedelta(1), date(2027, 1, 4), datetime.fromisoformat("2027-01-04"))
        ),
        *[({1}, "list", 1), (frozenset({1}), "list", 1), (Point(1), "dict", 1)],
        *[((1, 2), "list", 0), (Level.HIGH, "int", 0), (bytearray(1), "bytes", 0)],
        (datetime(2027, 1, 4, tzinfo=UTC), "datetime", 0),
    ],
    ids=lambda each: type(each).__name__,
)
def test_each_unequal_conversion_is_warned_of_once(value, arrives, count, warned):
    with SimCluster(new_class(), nodes=1) as cluster:
        assert [cluster.write([value]), cluster.write([value])] == [arrives] * 2
    assert [type(value).__name__ in each for each in warned()] == [True] * count


def test_clients_and_embedded_nodes_warn(warned):
    with InProcessCluster(new_class(), nodes=1) as cluster:
        cluster.run(cluster.client().write({"price": Decimal(1)}))
        cluster.run(cluster.nodes["n1"].read([{Colour.RED: 1}]))
    assert ["Decimal" in warned()[0], "Colour" in warned()[1]] == [True, True]


@pytest.mark.integration
@ensureDeferred
async def test_the_cluster_of_the_nine_functions_warns(warned):
    (name,) = await raft.test_cluster(new_class(), 1)
    try:
        await raft.write(name, [Decimal(1)])
    finally:
        await raft.stop_node(name)
    assert len(warned()) == 1


def test_a_typed_codec_and_a_built_in_machine_get_no_warning(warned):
    with InProcessCluster(new_class(codec=Codec(Price)), nodes=1) as cluster:
        cluster.run(cluster.client().write(Price(Decimal(1))))
    with InProcessCluster(KeyValueStore, nodes=1) as cluster:
        cluster.run(cluster.client().write(["set", "a", Decimal(1)]))
    assert warned() == []


def test_a_command_that_contains_itself_is_refused_as_before():
    (command := []).append(command)
    with SimCluster(new_class(), nodes=1) as cluster, pytest.raises(BadCommand):
        cluster.write(command)


def test_a_record_is_not_compared_with_the_dict_that_it_becomes(warned):
    @dataclasses.dataclass(unsafe_hash=True)
    class Account:
        id: int

    Account.__eq__ = lambda self, other: self.id == other.id
    with SimCluster(new_class(), nodes=1) as cluster:
        assert cluster.write(["open", Account(1)]) == "str"
    assert len(warned()) == 1
