"""Constraints are found wherever they are declared, and judged by their direction."""

import json

import pytest

from raft.objects.durable.values.constraints import stricter
from raft.objects.release.changes import Changes
from raft.objects.release.conditions import UNKNOWN_CONSTRAINTS
from raft.objects.release.description import read
from raft.objects.release.plan import report_on
from tests.objects.loading import load
from tests.objects.release.deploys import checked, described
from tests.objects.release.shop import shop

SOURCE = """
import attrs, dataclasses, msgspec, pydantic
from decimal import Decimal
from pydantic import BaseModel, Field
{}
class App(Durable):
    rows: Table[int, Row]
    @command
    def save(self, row: Row) -> None: ...
"""
MODEL = "class Row(BaseModel):\n    it: "
DATACLASS = "@dataclasses.dataclass\nclass Row:\n    it: "
ATTRS = "V = attrs.validators\n@define\nclass Row:\n    it: "
FIVE = {"max_length": 5}
DECLARATIONS = {
    MODEL + "str = Field(max_length=5)": FIVE,
    MODEL + "str | None = Field(None, max_length=5)": FIVE,
    MODEL + "Annotated[str, Field(max_length=5)] | None": FIVE,
    MODEL + "pydantic.constr(min_length=0, max_length=5)": FIVE,
    MODEL + "pydantic.conint(gt=0, le=9)": {"gt": 0, "le": 9},
    MODEL + "dict[str, list[pydantic.PositiveInt]]": {"values.items.gt": 0},
    MODEL + "tuple[int, pydantic.NegativeInt]": {"1.lt": 0},
    MODEL + "float = Field(lt=float('inf'))": {"lt": "inf"},
    MODEL + "pydantic.PastDate": {"format": "PastDate"},
    MODEL + "Annotated[str, pydantic.AfterValidator(str.lower)]": {},
    "class Row(BaseModel, str_max_length=5):\n    it: str": FIVE,
    "@pydantic.dataclasses.dataclass\nclass Row:\n    it: str = Field('', max_length=5)": FIVE,
    DATACLASS + "Annotated[str, Field(max_length=5)]": FIVE,
    DATACLASS + "Annotated[int | float, Field(ge=0)]": {"ge": 0},
    "class Row(msgspec.Struct):\n    it: Annotated[str, msgspec.Meta(max_length=5)]": FIVE,
    "class Row(TypedDict):\n    it: NotRequired[Annotated[str, msgspec.Meta(max_length=5)]]": FIVE,
    ATTRS + "str | None = field(validator=V.optional(V.max_len(5)))": FIVE,
    ATTRS + "str = field(validator=[V.instance_of(str), V.matches_re('a')])": {"pattern": "a"},
    ATTRS + "str = field(validator=V.not_(V.max_len(5)))": {},
}


def release(row):
    return load(SOURCE.format(row))


@pytest.mark.parametrize(("row", "constraints"), DECLARATIONS.items(), ids=range(len(DECLARATIONS)))
def test_each_way_to_declare_a_constraint_is_described(row, constraints):
    module = release(row)
    assert described(module)[0].types["Row"].fields["it"].constraints == constraints
    assert checked(module, module).changes == []


@pytest.mark.parametrize(
    ("narrow", "wide"),
    [
        ({"max_length": 9}, {"max_length": 10}),
        ({"items.min_length": 2}, {"items.min_length": 1}),
        ({"gt": 0}, {"ge": 0}),
        ({"le": "9.5"}, {"lt": 10}),
        ({"multiple_of": 10}, {"multiple_of": 5}),
        ({"pattern": "a"}, {}),
    ],
)
def test_only_the_narrower_constraint_is_stricter(narrow, wide):
    assert (stricter(narrow, wide), stricter(wide, narrow)) == (narrow, {})


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("str = Field(pattern='a')", "str = Field(pattern='b')"),
        ("datetime = Field(gt=datetime(2020, 1, 1))", "datetime = Field(gt=datetime(2021, 1, 1))"),
        (
            "Decimal = Field(max_digits=8, decimal_places=2)",
            "Decimal = Field(max_digits=8, decimal_places=4)",
        ),
    ],
)
def test_a_change_that_may_go_both_ways_gets_a_condition_and_a_waiting_step(old, new):
    report = checked(release(MODEL + old), release(MODEL + new))
    assert (report.ok, report.rollback) == (True, "limited")
    assert "Row.it fits" in report.conditions[0]
    assert "Only then go beyond" in report.plan[-2]


def test_a_wider_argument_of_a_query_only_needs_the_new_nodes():
    query = "    @query\n    def page(self, size: Annotated[int, Field(le={})]) -> None: ..."
    old, new = (load(SOURCE.format(MODEL + "int") + query.format(it)) for it in (50, 100))
    report = checked(old, new)
    assert [each.text for each in report.changes] == [
        (
            "The argument size of page() had le=50, and has le=100. New callers need the new "
            "nodes for it."
        )
    ]
    assert (report.rollback, report.conditions) == ("possible", [])


@pytest.mark.parametrize("hint", ["str = Field(max_length=5)", "str"])
def test_format_1_makes_no_constraint_look_new(hint):
    module = release(MODEL + hint)
    plain = json.loads(described(module)[0].text()) | {"format": 1}
    plain["types"]["Row"]["fields"]["it"].pop("constraints", None)
    report = report_on(Changes(read(json.dumps(plain).encode()), *described(module)))
    assert (report.ok, report.changes) == (True, [])
    assert report.conditions == [UNKNOWN_CONSTRAINTS] * (hint != "str")


def test_a_tightened_job_is_a_condition_that_precedes_those_which_a_node_checks():
    edits = (
        "to: str",
        "to: Annotated[str, pydantic.Field(max_length=5)]",
        '    note: str = ""\n',
        "",
    )
    first, second = checked(shop(), shop(*edits)).conditions[:2]
    assert first.endswith("Mail.to fits max_length=5.")
    assert second.startswith("No pending timer")
