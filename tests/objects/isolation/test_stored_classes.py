"""Of a table's classes, the search follows only the code that a query can run."""

import pytest

from raft.objects.durable.serving.served import Served
from raft.objects.durable.sharing.queries import Searches
from raft.objects.durable.state.store import Store
from raft.objects.durable.timers.timer_claims import HiddenFields
from tests.objects.durable.releases import module_of

SOURCE = """
import attrs, msgspec, pydantic
SHARED = []
def noted(value=0):
    SHARED.append(value)
    return value
{row}
class App(Durable):
    rows: Table[int, Row]
    @query
    def report(self) -> Any:
        for row in self.rows.values():
            {body}
"""
MODEL = "class Row(pydantic.BaseModel):\n "
VALIDATOR = "cents: int\n @pydantic.field_validator('cents')\n def check(cls, it): return noted(it)"
HOOK = "cents: int\n def __post_init__(self): noted()"
ROWS = {
    "factory": "@dataclass\nclass Row:\n cents: int = dataclasses.field(default_factory=noted)",
    "hook": f"@dataclass\nclass Row:\n {HOOK}",
    "struct": f"class Row(Struct):\n {HOOK}",
    "converter": "@define\nclass Row:\n cents: int = field(converter=noted)",
    "validator": MODEL + VALIDATOR,
    "assigned": "class Row(pydantic.BaseModel, validate_assignment=True):\n " + VALIDATOR,
    "annotated": MODEL + "cents: Annotated[int, pydantic.AfterValidator(noted)]",
    "declared": "@pydantic.dataclasses.dataclass\nclass Row:\n "
    "cents: int = pydantic.Field(default_factory=noted)",
    "nested": f"@dataclass\nclass Part:\n {HOOK}\n{MODEL}cents: int\n parts: list[Part]",
}


def obstacle(row, body="row.cents"):
    module = module_of(SOURCE.format(row=ROWS.get(row, row), body=body), keeps_source=True)
    served = Served(module.App(), HiddenFields, Store())
    served.serve(None)
    return Searches(served).of(served.plan.operations["report"]).obstacle


@pytest.mark.parametrize("row", ROWS)
def test_reading_a_row_runs_no_constructor_factory_or_validator(row):
    assert obstacle(row) == ""


@pytest.mark.parametrize(
    ("row", "body"),
    [
        ("factory", "Row()"),
        ("factory", "type(row)()"),
        ("hook", "replace(row, cents=1)"),
        ("hook", "row.__post_init__()"),
        ("struct", "msgspec.structs.replace(row, cents=1)"),
        ("struct", "copy.deepcopy(row)"),
        ("converter", "attrs.evolve(row)"),
        ("converter", "row.cents = 1"),
        ("validator", "row.model_validate({})"),
        ("assigned", "row.cents = 1"),
        ("assigned", "setattr(row, 'cents', 1)"),
        (MODEL + "cents: int\n def model_post_init(self, _): noted()", "row.cents"),
        (MODEL + VALIDATOR.replace("field_validator", "field_serializer"), "row.model_dump()"),
        ("@dataclass\nclass Row:\n cents: int\n def __eq__(self, _): noted()", "row == row"),
    ],
)
def test_the_code_of_a_row_that_a_query_does_run_is_followed(row, body):
    assert obstacle(row, body) == "might change SHARED"


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("row.port, row == row", ""),
        ("row.asText()", "uses Address, whose effects are unknown"),
        ("getattr(row, row.host)", "uses Address, whose effects are unknown"),
    ],
)
def test_a_record_of_a_library_is_plain_unless_its_methods_are_used(body, expected):
    row = "@define\nclass Address:\n port: int\n def asText(self): noted()\n"
    assert (
        obstacle(f"{row}Address.__module__ = 'twisted.internet'\nRow = Address", body) == expected
    )


def test_an_assignment_that_runs_no_validator_is_harmless():
    assert obstacle("validator", "row.cents = 1") == ""


@pytest.mark.slow
@pytest.mark.parametrize("options", ["", ", table=True"])
def test_sqlmodel_is_a_plain_base(options):
    pytest.importorskip("sqlmodel")
    key = "cents: int = sqlmodel.Field(default_factory=noted, primary_key=True)"
    row = f"class Row(sqlmodel.SQLModel{options}):\n __tablename__ = 'searched'\n {key}"
    assert obstacle(f"import sqlmodel\n{row}") == ""


@pytest.mark.slow
@pytest.mark.parametrize("base", ["models.TextChoices", "Decimal, enum.Enum"])
def test_the_bases_of_an_enum_are_plain(base):
    pytest.importorskip("django")
    kind = f"from django.db import models\nclass Kind({base}):\n ONE = '1'"
    assert obstacle(f"{kind}\n@dataclass\nclass Row:\n kind: Kind", "row.kind is Kind.ONE") == ""
