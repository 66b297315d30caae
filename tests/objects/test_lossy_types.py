"""Annotations that txraft 0.1 accepted, although they change values, get a warning."""

from __future__ import annotations

import pytest

from tests.objects.test_python import STATES, node_of, storing

ENTITY = "@dataclasses.dataclass(frozen=True)\nclass Entity:\n    id: int\n"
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
        "class Priced:\n    total: int\nclass Order(Priced, Entity): ...",
    ],
    ids=["subclass", "mixin"],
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


def test_a_member_of_another_enum_is_stored_if_its_name_and_value_agree():
    node = node_of(storing("New", "Old.OPEN", STATES))
    node.write(["put"])
    assert repr(node.instance.rows[1]) == "<New.OPEN: 1>"
