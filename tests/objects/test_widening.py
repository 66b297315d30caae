"""Wider types: which values they store before the switch, and which backups they can read."""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal
from enum import Enum
from itertools import product
from typing import Annotated, ClassVar, Generic, Literal, NewType, TypeVar

import attrs
import pytest
from attrs import frozen
from msgspec import Meta

from raft.errors import BadBackup, BadConfiguration
from raft.objects import Replicated, Table, command
from raft.objects.frozen.plan import plan_of
from raft.objects.frozen.shapes import differences, field_differences, field_of, shape_of
from raft.objects.frozen.values import BadValue, Converter, Use, flattener
from tests.node.deployment import Deployment, roll_out

MEMBERS = [
    {"A": "a"},
    {"A": "a", "B": "b"},
    {"A": "b", "B": "a"},
    {"B": "a", "A": "a"},
    {"B": "a"},
    {"A": 1},
    {"A": 1, "B": 2},
    {"B": 1, "A": 2},
]
ENUMS = [Enum("Kind", each) for each in MEMBERS]
LITERALS = [Literal["a"], Literal["a", "b"], Literal[1], Literal[1, 2]]
NUMBERS = [
    int,
    float,
    int | float,
    Decimal,
    Annotated[int, Meta(le=9)],
    Annotated[int, Meta(le=99)],
]
MIXED = [float | Literal["a"], float | Literal["a", 1], ENUMS[0] | ENUMS[5], ENUMS[0] | Literal[1]]
TYPES = [*ENUMS, *LITERALS, *NUMBERS, *MIXED, str]


class Base(Replicated):
    @command
    def touch(self) -> None: ...


def code_with(row):
    rows = attrs.field(type=Table[int, row], factory=Table)
    return attrs.make_class("Store", {"rows": rows}, bases=(Base,))


@pytest.mark.slow
@pytest.mark.parametrize("place", [lambda row: row, lambda row: tuple[ENUMS[0], row]])
def test_code_that_replays_a_schema_replays_all_that_it_covers(place):
    rows = [*TYPES, *(each | None for each in TYPES)]
    schemas = [(row, plan_of(code_with(place(row))).schema) for row in rows]
    pairs = [pair for pair in product(schemas, schemas) if pair[1][1].covers(pair[0][1])]
    assert len(pairs) > 2 * len(rows)
    for ((first, backup), (second, active)), (third, code) in product(pairs, schemas):
        assert code.replays(backup) or not code.replays(active), (first, second, third)


def test_a_backup_is_refused_that_only_the_leaders_code_can_read(tmp_path):
    with Deployment(code_with(ENUMS[0])) as cluster:
        cluster.write(["touch"])
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        roll_out(cluster, code_with(Literal["a", "b"]))
        cluster.advance(15)
        for id in ("n2", "n3"):
            cluster.run(cluster.nodes[id].take_snapshot())
            cluster.install(id, code_with(str))
            cluster.advance(3)
        cluster.run(cluster.caller.transfer_leadership("n1"))
        with pytest.raises(BadBackup, match="n2, n3 may be unable to read"):
            cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.advance(3)
        assert cluster.failures() == {}


@pytest.mark.parametrize(
    ("narrow", "wide", "value"),
    [(float, Decimal | float, 0), (ENUMS[5], float | ENUMS[5], 1), (int, float | int, ENUMS[5].A)],
)
def test_a_wider_type_stores_a_value_as_the_former_one_did(narrow, wide, value):
    before, after = (shape_of(each, "row") for each in (narrow, wide))
    old = Converter(narrow, "row", Use.STORED, before, before)
    new = Converter(wide, "row", Use.STORED, after, before)
    assert new.checked(value)[1] == old.checked(value)[1]


@pytest.mark.parametrize(("wide", "default"), [(int | float, 0.0), (int | bool, False)])
def test_a_default_keeps_its_type(wide, default):
    stored, shape = field_of(shape_of(int, "n"), 0, "n"), shape_of(wide, "n")
    assert list(field_differences(stored, field_of(shape, 0, "n"), "n")) == []
    assert list(field_differences(stored, field_of(shape, default, "n"), "n")) == [
        f"n had the default 0, and has {default}"
    ]


def test_a_result_that_no_float_holds_does_not_become_a_decimal():
    before, after, value = shape_of(float, "n"), shape_of(float | Decimal, "n"), (1 << 53) + 1
    assert Converter(float | Decimal, "n", Use.RESULT, after, before).checked(value)[0] == value


def test_a_union_cannot_gain_limits_for_its_numbers():
    wide = shape_of(int | Annotated[int, Meta(le=9)], "n")
    assert "values differently" in next(differences(shape_of(int, "n"), wide, "n"))


def test_a_default_may_be_spelled_differently_only_in_schema_format_1():
    before, after = (field_of(shape_of(float, "n"), each, "n") for each in (0, 0.0))
    assert list(field_differences(before, after, "n"))
    assert not list(field_differences(before, after, "n", is_exact=False))
    before, after = (
        field_of(shape_of(int, "n"), 0, "n"),
        field_of(shape_of(int | float, "n"), 0.0, "n"),
    )
    assert list(field_differences(before, after, "n", is_exact=False))


def test_a_union_of_schema_format_1_that_gains_a_float_keeps_its_default():
    before = field_of(shape_of(int | None, "n"), 0, "n")
    after = field_of(shape_of(int | float | None, "n"), 0.0, "n")
    assert list(field_differences(before, after, "n", is_exact=False))


def test_a_default_may_have_numbers_as_keys():
    field = field_of(shape_of(dict[int, int], "n"), {10: 5}, "n")
    assert not list(field_differences(field, field, "n"))


Count = Annotated[int, Meta(ge=0)]
T = TypeVar("T")
B = TypeVar("B", bound=Count)


@frozen
class Either(Generic[T]):
    value: T | tuple[int, int]


@frozen
class Counted(Either[Count]): ...


@frozen
class Bounded(Generic[B]):
    value: B | tuple[int, int]


@pytest.mark.parametrize(
    "annotation",
    [
        Count | tuple[int, int],
        Count | NewType("Span", tuple[int, int]),
        Count | Annotated[tuple[int, int], Meta(description="seats")],
        Annotated[Count | None, Meta(description="seats")] | tuple[int, int],
        tuple[Either[Count], ...],
        Counted,
        Bounded,
    ],
)
def test_a_union_on_which_msgspec_would_crash_is_refused(annotation):
    with pytest.raises(BadConfiguration, match="drop the limits"):
        shape_of(annotation, "n")


def test_a_class_variable_may_have_such_a_union():
    @frozen
    class Row:
        LARGEST: ClassVar[Count | tuple[int, int]] = 1
        seats: int

    assert shape_of(Row, "n").kind == "record"


def test_a_literal_beside_a_float_may_gain_none():
    before, after = (shape_of(float | each, "n") for each in (Literal["a"], Literal["a", None]))  # noqa: PYI061
    assert not list(differences(before, after, "n"))


def test_a_timer_takes_no_set():
    with pytest.raises(BadValue, match="sort it"):
        flattener(tuple[int, ...], "numbers", Use.STORED)({1, 2})
    mail = attrs.make_class("Mail", {"to": attrs.field(type=tuple[str, ...])})
    with pytest.raises(BadValue, match="sort it"):
        flattener(mail, "mail", Use.STORED)(mail({"ada", "bob"}))


@pytest.mark.parametrize("kind", [str, bytes, int, datetime])
def test_a_union_may_not_gain_its_own_type_with_limits(kind):
    limits = {int: Meta(ge=1), datetime: Meta(tz=True)}
    limited = Annotated[kind, limits.get(kind, Meta(min_length=1))]
    assert list(differences(shape_of(kind, "n"), shape_of(kind | limited, "n"), "n"))


def test_a_limited_string_cannot_join_a_literal_of_numbers_and_strings():
    mixed = Literal[0, "unlimited"]
    limited = shape_of(mixed | Annotated[str, Meta(max_length=3)], "n")
    assert "read stored values differently" in next(differences(shape_of(mixed, "n"), limited, "n"))


@pytest.mark.parametrize("number", [float, Decimal])
def test_a_literal_of_a_bool_cannot_gain_an_int_beside_other_numbers(number):
    before, after = (shape_of(number | each, "n") for each in (Literal[False], Literal[False, -1]))
    assert "read stored values differently" in next(differences(before, after, "n"))
