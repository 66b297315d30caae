"""Annotations that txraft 0.1 accepted, although they change values, get a warning."""

from __future__ import annotations

import pytest

from tests.objects.test_python import node_of, storing

ENTITY = "@dataclasses.dataclass(frozen=True)\nclass Entity:\n    id: int\n"
STATES = "from enum import Enum\nOld, New = Enum('Old', 'OPEN PAID'), Enum('New', 'OPEN LOST PAID')"
GENERIC = """
from typing import Generic, TypeVar
N = TypeVar("N", bound=float)
@define
class Ledger(Replicated, Generic[N]):
    %s
@define
class App(Ledger[int]): ...
"""


@pytest.mark.parametrize(
    "classes",
    [
        "class Order(Entity):\n    total: int = 0",
        "class Order(Entity):\n    __slots__ = ('total',)\n    total: int",
        "FinalPrice = int\nclass Order(Entity):\n    total: 'FinalPrice' = 0",
    ],
    ids=["attribute", "slot", "name like Final"],
)
def test_an_attribute_of_a_record_that_is_not_a_field_gets_a_warning(classes):
    with pytest.warns(RuntimeWarning, match="App.rows: Order.total is not a field"):
        node_of(storing("tuple[Order | None, ...]", "()", ENTITY + classes))


@pytest.mark.parametrize(
    "body",
    [
        "id: int",
        "limit: ClassVar[int] = 1",
        "_cache: int",
        "total: int\n    @property\n    def total(self): return 1",
    ],
)
def test_annotations_that_stand_for_no_further_data_get_no_warning(body, recwarn):
    node_of(storing("Order", "Order(1)", f"{ENTITY}class Order(Entity):\n    {body}"))
    assert not recwarn.list


@pytest.mark.parametrize(
    "member",
    [
        "rows: Table[str, N] = Factory(Table)",
        "last: tuple[N | None, ...] = ()",
        "@command\n    def put(self, number: N) -> None: ...",
        "@query\n    def get(self) -> list[N]: ...",
    ],
)
def test_a_type_variable_of_the_class_gets_a_warning(member):
    with pytest.warns(RuntimeWarning, match="the type variable N are converted to its bound"):
        node_of(GENERIC % member)


def test_a_generic_class_that_stores_no_type_variable_gets_no_warning(recwarn):
    node_of(GENERIC % "total: int = 0")
    assert not recwarn.list


@pytest.mark.parametrize("annotation", ["New", "New | None"])
def test_a_member_of_another_enum_gets_a_warning_if_its_name_changes(annotation, logged_texts):
    node_of(storing(annotation, "Old.OPEN", STATES)).write(["put"])
    assert not logged_texts
    node = node_of(storing(annotation, "Old.PAID", STATES))
    node.write(["put"])
    node.write(["put"])
    assert node.instance.rows[1].name == "LOST"
    assert sum("convert it with New[member.name]" in each for each in logged_texts) == 1


def test_a_constant_that_a_plain_base_class_declares_gets_no_warning(recwarn):
    classes = "class Event:\n    kind: str\n@frozen\nclass Paid(Event):\n    kind = 'paid'"
    node_of(storing("Paid", "Paid()", classes))
    assert not recwarn.list
