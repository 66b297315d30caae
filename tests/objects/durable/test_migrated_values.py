"""What a migration may store, what its dry run reports, and how its errors name their causes."""

import pytest

from raft.internal_interfaces import SwitchFailed
from raft.objects.durable.values.converters import report_once
from raft.testing import InProcessCluster
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_migrations import migrating

SOURCE = """
from pydantic import Field
class Part(pydantic.BaseModel):
    code: str = "ok"
class Row(pydantic.BaseModel):
    name: str
    parts: dict[str, list[Part]] = {}
    # field
class App(Durable):
    rows: Table[int, Row]
    copies: Table[int, Row]
"""
FILL = "self.rows.update({1: Row(name='', parts={'a': [Part()]}), 2: Row(name='Ada')})"
NAMED = SOURCE.replace("name: str", "name: str = Field(min_length=1)")


@pytest.fixture(scope="module")
def first():
    return Release(SOURCE).do(FILL)


def migrated(first, source, body):
    (release := first.then(migrating(source, body))).migrate()
    return release


@pytest.mark.parametrize(
    ("field", "valid", "invalid", "constraint"),
    [
        ("str = Field(min_length=1)", "'a'", "''", "min_length=1"),
        ("str | None = Field(pattern='^a')", "None", "'b'", "pattern='^a'"),
        ("list[pydantic.PositiveInt]", "[1]", "[1, 0]", "items.gt=0"),
        ("Decimal = Field(decimal_places=2)", "Decimal('1.500')", "Decimal('1.005')", "decimal_"),
        ("Decimal = Field(le=Decimal('0.1'))", "Decimal('0.1')", "Decimal(1)", "le="),
        ("date = Field(gt=date(2000, 1, 1))", "date.max", "date.min", "gt="),
    ],
)
def test_a_new_value_must_fit_its_constraints(first, field, valid, invalid, constraint):
    source = SOURCE.replace("# field", f"new: {field}")
    body = "convert_rows(self.rows, lambda row: {'new': %s if row.name else %s})"
    migrated(first, source, body % (valid, valid))
    with pytest.raises(SwitchFailed) as caught:
        migrated(first, source, body % (invalid, valid))
    assert f"Row.new in rows that breaks {constraint}" in str(caught.value)
    assert caught.value.row == "rows[2]"


@pytest.mark.parametrize(
    "body", ["self.rows[2].name = ''", "self.rows[1].parts['a'][0].code = 'too long'"]
)
def test_a_change_in_place_is_checked_too(first, body):
    with pytest.raises(SwitchFailed, match="that breaks"):
        migrated(first, NAMED.replace('= "ok"', '= Field("ok", max_length=2)'), body)


@pytest.mark.parametrize(
    "body",
    [
        "convert_rows(self.rows, lambda row: {'parts': {}})",
        "convert_rows(self.rows, new_key=lambda key, row: key + 1)",
        "self.copies.update(self.former('rows'))",
    ],
)
def test_a_value_from_before_the_constraint_may_stay_and_move(first, body):
    assert migrated(first, NAMED, body).see("min(it.name for it in self.rows.values())") == ""


def test_no_validator_checks_a_new_value(first):
    field = "new: Annotated[int, Field(ge=0), pydantic.AfterValidator(lambda _: 1 / 0)]"
    body = "convert_rows(self.rows, lambda row: {'new': 1})"
    assert migrated(first, SOURCE.replace("# field", field), body).see("self.rows[1].new") == 1


@pytest.mark.slow
def test_the_migration_of_a_restored_backup_only_warns(tmp_path, caplog):
    report_once.cache_clear()
    with InProcessCluster(module_of(SOURCE).App, nodes=1) as cluster:
        cluster.run(cluster.client().write(["do", {"code": FILL}]))
        cluster.run(cluster.client().backup(backup := str(tmp_path / "backup")))
    second = module_of(migrating(NAMED, "self.rows[2].name = ''")).App
    with InProcessCluster(second, nodes=1, upgrades="manual") as cluster:
        cluster.run(cluster.client().restore(backup))
        cluster.deploy(second)
        cluster.migrate()
    assert "restored backup has stored a value of Row.name in rows" in caplog.text


def test_the_dry_run_lists_no_field_that_a_row_only_predates(first):
    added = SOURCE.replace("# field", "language: str = 'de'")
    added = added.replace('= "ok"', '= "ok"\n    size: int = 1')
    # The rows keep the first default.
    retyped = added.replace("name: str", "name: int").replace("'de'", "'en'\n    new: int = 0")
    body = "convert_rows(self.rows, lambda row: {'name': len(row.name)})"
    assert migrated(first.then(added), retyped, body).changed_fields == [("rows.name", 2)]


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("convert_rows(self.rows)", "TypeError: convert_rows() needs a function"),
        ("convert_rows({}, dict)", "needs a table of a Durable class"),
        ("convert_timers(print, dict)", "convert_timers() needs a command"),
        ("self.start_timer('t', 'soon', self.do, '')", "give seconds or a timedelta"),
        ("self.start_timer('t', 1, self.do)", "missing a required argument"),
        ("convert_rows(self.rows, dict, typed=True)", "unexpected keyword argument 'typed'"),
        ("self.former('rows', typed=True)", "unexpected keyword argument 'typed'"),
        ("convert_rows(self.rows, lambda row: row.total)", "no field total. If total is a prop"),
    ],
)
def test_an_error_of_txraft_keeps_its_text(first, body, text):
    with pytest.raises(SwitchFailed) as caught:
        migrated(first, SOURCE, body)
    assert text in str(caught.value)


def test_an_error_of_the_application_does_not_quote_the_data(first):
    with pytest.raises(SwitchFailed) as caught:
        migrated(first, SOURCE, "int(self.rows[2].name)")
    assert "Ada" not in str(caught.value)


CLINIC = """
class App(Durable):
    visits: Table[int, str]
    invoices: Table[int, str]
    @command
    def remind(self, key: int) -> None: %s
"""
BOOK = "self.visits[%d] = self.invoices[1] = ''; self.start_timer('t', 9, self.remind, 1)"
NEW_KEYS = "convert_rows(self.invoices, new_key=lambda key, row: key + 100)"


def test_a_timer_with_the_key_of_another_table_does_not_stop_new_keys():
    source = CLINIC % "del self.visits[key]"
    assert migrated(Release(source).do(BOOK % 1), source, NEW_KEYS).see("[*self.invoices]") == [101]


@pytest.mark.parametrize(
    ("command", "visit"),
    [("self.visits[key] = self.invoices[key]", 1), ("del self.visits[key]", 2), ("print(key)", 1)],
)
def test_a_timer_that_may_have_a_moved_key_is_refused_with_the_line_to_add(command, visit):
    first = Release(source := CLINIC % command).do(BOOK % visit)
    with pytest.raises(SwitchFailed, match="former key of invoices") as caught:
        migrated(first, source, NEW_KEYS)
    line = str(caught.value).split("`")[1]
    assert migrated(first, source, f"{NEW_KEYS}; {line}").see("[*self.invoices]") == [101]


def clinic_with_timer(parameters, arguments, command):
    source = CLINIC.replace("key: int", parameters) % command
    book = "self.visits.update({1: '', 7: ''}); self.invoices[1] = ''"
    return Release(source).do(f"{book}; self.start_timer('t', 9, self.remind, {arguments})"), source


@pytest.mark.parametrize(
    ("parameters", "arguments", "command"),
    [
        ("visit: int, invoice: int", "1, 1", "self.visits[visit] = str(invoice)"),
        ("visit: int, invoice: int", "7, 1", "self.visits[visit] = str(invoice)"),
        ("pair: tuple[int, int]", "(1, 1)", "self.visits[pair[0]] = str(pair[1])"),
        ("texts: dict[int, str]", "{1: 'late'}", "self.invoices.update(texts)"),
    ],
)
def test_a_moved_key_is_found_among_the_other_values_of_a_timer(parameters, arguments, command):
    with pytest.raises(SwitchFailed, match="former key of invoices"):
        migrated(*clinic_with_timer(parameters, arguments, command), NEW_KEYS)


def test_the_refusal_names_each_argument_that_may_be_the_moved_key():
    with pytest.raises(SwitchFailed, match="as visit or invoice;"):
        migrated(*clinic_with_timer("visit: int, invoice: int", "1, 1", "pass"), NEW_KEYS)


def test_a_timer_with_the_key_of_another_table_may_have_values_of_other_types():
    first, source = clinic_with_timer("key: int, text: str", "1, 'due'", "self.visits[key] = text")
    assert migrated(first, source, NEW_KEYS).see("[*self.invoices]") == [101]
