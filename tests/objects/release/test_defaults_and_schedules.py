"""What the check says of edited defaults and schedules, and what it leaves out."""

import pytest
from msgspec.structs import replace

from raft.objects.release.changes import Changes
from tests.objects.release.deploys import checked, described
from tests.objects.release.shop import keywords, method, shop
from tests.objects.release.test_edits import SWEEP, UUIDS


def with_field(text, *edits):
    return shop("    by_name", f"    setting: {text}\n    by_name", *edits)


def texts(report):
    return " ".join(each.text for each in report.changes)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("int = 600", "int = 900"),
        ("int = 600", "int | None = None"),
        ("list[int] = []", "list[int] = [1]"),
        ("Filter = Filter()", "Filter = Filter(3)"),
        ("Table[str, int]", "Table[str, int] = Table({'free': 0})"),
        ("Table[str, int] = Table({'free': 0})", "Table[str, int] = Table({'free': 1})"),
    ],
)
def test_an_edited_default_is_said_not_to_reach_an_existing_cluster(old, new):
    report = checked(with_field(old), with_field(new))
    assert report.ok
    assert "The default of setting has changed, but an existing cluster keeps" in texts(report)


def test_a_default_is_not_reported_for_an_edit_of_its_class_or_its_name():
    old = with_field("Filter = Filter()")
    wider = with_field("Filter = Filter()", "int = 0", "int = 0\n    most: int = 9")
    renaming = "setting", "wanted", *keywords("renamed={'wanted': 'setting'}")
    for new in wider, with_field("Filter = Filter()", *renaming):
        assert "The default of" not in texts(checked(old, new))


def test_a_default_that_a_constructor_computes_is_not_reported():
    init = method("def __init__(self): self.setting = uuid4().hex")
    assert checked(*(with_field("str = ''", *UUIDS, *init) for _ in range(2))).changes == []


def test_a_description_has_no_default_of_a_field_and_an_older_one_reports_none():
    old, new = with_field("str = 'secret'"), with_field("Table[str, int] = Table({'a': 0})")
    assert "secret" not in described(old)[0].text()
    assert Changes(replace(described(new)[0], format=2, initial={}), *described(new)).found == {}


def test_a_schedule_that_ends_or_begins_is_reported():
    scheduled, plain = shop(*SWEEP), shop(*method("@command", "def sweep(self) -> None: ..."))
    assert texts(checked(scheduled, plain)) == "The schedule of sweep() ends."
    assert texts(checked(plain, scheduled)) == "The schedule of sweep() is new."


def test_a_renamed_schedule_breaks_until_the_class_says_what_it_is():
    old, edits = shop(*SWEEP), (*SWEEP, "sweep", "tidy")
    report = checked(old, shop(*edits))
    assert not report.ok
    assert "renamed={'tidy': 'sweep'}, or retired=['sweep']" in report.changes[0].remedy
    for keyword in "renamed={'tidy': 'sweep'}", "retired=['sweep']":
        assert checked(old, shop(*edits, *keywords(keyword))).ok


HELPER = "class Later:\n    def go(self, app): app.start_timer('t', 1, app.sweep)\nclass App"


@pytest.mark.parametrize(
    "edits",
    [
        ("self.remind, number", "self.sweep"),
        ("self.remind, number", "getattr(self, 'sw' + number)"),
        ("class App", HELPER, *method("def __init__(self): self.later = Later()")),
        method("@property", "def target(self): return self.sweep"),
        method("def later(self):", "    from reminders import arm", "    arm(self)"),
    ],
)
def test_the_rollback_names_each_command_that_a_timer_may_call(edits):
    step = checked(shop(), shop(*SWEEP, *edits)).plan[-1]
    assert "no pending timer or pass calls sweep(). The timer of a new schedule ends by" in step


def test_a_new_migration_under_a_version_that_has_passed_is_refused():
    def release(version, name):
        body = method("@migration(2)", f"def {name}(self) -> None: ...")
        return shop(*keywords(f"version={version}"), *body)

    report = checked(release(2, "first"), release(3, "second"))
    assert not report.ok
    assert "it would never run on data of version 2" in texts(report)
    assert "Write @migration(3)" in texts(checked(release(2, "first"), release(3, "first")))


def test_a_renamed_migration_must_be_declared():
    def release(name, more=""):
        body = method("@migration(2)", f"def {name}(self) -> None: ...")
        return shop(*keywords(f"version=2{more}"), *body)

    assert not checked(release("first"), release("second")).ok
    assert checked(release("first"), release("second", ", renamed={'second': 'first'}")).ok


def test_a_migration_that_gets_a_new_version_is_refused():
    def release(version):
        body = method(f"@migration({version})", "def to_cents(self) -> None: ...")
        return shop(*keywords(f"version={version}"), *body)

    report = checked(release(2), release(3))
    assert (report.ok, "will run again" in texts(report)) == (False, True)


def test_a_migration_that_gives_its_version_to_another_one_is_refused():
    def release(*names):
        pairs = [(f"@migration({at})", f"def {name}(self) -> None: ...") for at, name in names]
        body = method(*(line for pair in pairs for line in pair))
        return shop(*keywords(f"version={len(names) + 1}"), *body)

    report = checked(release((2, "to_cents")), release((2, "merged"), (3, "to_cents")))
    assert (report.ok, "to_cents() has run, and will run again" in texts(report)) == (False, True)


def test_changed_dates_are_reported():
    def monthly(hour):
        return shop(*method(f"@command(cron='0 {hour} 1 * *')", "def bill(self) -> None: ..."))

    assert checked(monthly(3), monthly(3)).changes == []
    assert "was '0 3 1 * *', and is '0 6 1 * *'" in texts(checked(monthly(3), monthly(6)))
