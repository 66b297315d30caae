"""The usual mistakes in a migration are refused or reported, and its memory is bounded."""

import random

import pytest

from raft.errors import CommandError, Refused
from raft.internal_interfaces import SwitchFailed
from raft.objects.durable.migrations import migration_unit
from raft.objects.durable.rows import unit
from tests.node.deployment import Deployment
from tests.objects.durable import test_unit
from tests.objects.durable.releases import Release, module_of
from tests.objects.durable.test_migrations import migrating
from tests.tiers import ci_and_deep

pytest_plugins = ["pytester"]

FIRST = """
import enum, functools
from raft.objects import convert_rows
Size = enum.Enum("Size", "small large")
@dataclass
class Item:
    price: str
    note: str = ""
class App(Durable):
    items: Table[tuple[Size, str], Item]
    stock: Table[int, int]
"""
SECOND = FIRST.replace("price: str", "price: int")
FILL = "self.items.update({(Size.small, 'a'): Item('1'), (Size.large, 'b'): Item('x')})"
CONVERT = "convert_rows(self.items, lambda row: {})"


@pytest.fixture
def first():
    return Release(FIRST).do(FILL)


def failure_of(release):
    with pytest.raises(SwitchFailed) as caught:
        release.migrate()
    return caught.value


def test_convert_rows_keeps_each_key(first):
    second = first.then(migrating(SECOND, CONVERT.format("Item(ord(row['price']))")))
    second.migrate()
    assert second.see("self.items[Size.large, 'b'].price, len(self.items)") == (120, 2)
    assert second.row_counts == []


@pytest.mark.parametrize(
    ("body", "text", "row"),
    [
        (CONVERT.format("Item(int(row['price']))"), "ValueError, in tests.", "items[(2, 'b')]"),
        (CONVERT.format("row.update(price=1)"), "a former row cannot change", "items[(1, 'a')]"),
        (CONVERT.format("None"), "has returned None", "items[(1, 'a')]"),
        (CONVERT.format("Item(row['price'])"), "expected int", "items[(1, 'a')]"),
        ("convert_rows('items', dict)", "TypeError", ""),
        ("list(self.items); list(self.former('items'))", "it is empty until", ""),
        ("list(self.former('items'))", "has stored no row", ""),
    ],
)
def test_a_mistake_is_refused_with_its_row(first, body, text, row):
    failure = failure_of(first.then(migrating(SECOND, body)))
    assert text in str(failure)
    assert failure.row == row


def test_convert_rows_refuses_keys_of_another_type(first):
    source = migrating(FIRST.replace("tuple[Size, str]", "int"), CONVERT.format("Item(**row)"))
    assert "keeps the keys" in str(failure_of(first.then(source)))


def test_the_key_of_a_failed_row_reaches_the_operator_but_not_the_status(logged_texts):
    with Deployment(module_of(FIRST).App, nodes=1) as cluster:
        cluster.write(["do", {"code": FILL}])
        cluster.deploy(module_of(migrating(SECOND, CONVERT.format("Item(int(row['price']))"))).App)
        with pytest.raises(Refused, match=r"at the row items\[\(2, 'b'\)\]"):
            cluster.migrate()
        status = str(cluster.nodes["n1"].status())
    assert ("No timer runs" in status, "'b'" in status) == (True, False)
    assert any("at the row items[(2, 'b')]" in each for each in logged_texts)


def test_a_pending_timer_must_fit_after_the_migration():
    first = Release(FIRST + "    @command\n    def old(self) -> None: ...\n")
    first.do("self.start_timer('trial', 99, self.old)")
    assert "'trial' will call old()" in str(failure_of(first.then(migrating(FIRST, "pass"))))
    first.then(migrating(FIRST, "self.cancel_timer('trial')")).migrate()


def test_a_call_fails_even_if_it_catches_the_wait_for_a_migration(first):
    second = first.then(migrating(FIRST, "self.items.clear()"))
    code = "try: len(self.items)\nexcept Exception: self.stock[0] = 0"
    assert "has not run" in second.failure(code)


def test_a_query_does_not_believe_a_new_table_that_is_still_to_be_filled(first):
    body = "self.names.update((name, len(self.stock)) for _, name in self.items)"
    second = first.then(migrating(FIRST + "    names: Table[str, int]\n", body))
    with pytest.raises(CommandError, match="has not run"):
        second.see("'a' in self.names")
    assert second.see("len(self.items), len(self.stock)") == (2, 0)
    second.migrate()
    assert second.see("'a' in self.names")


HELPERS = """
import functools
class Inner:
    __slots__ = ("app",)
    def __init__(self, app): self.app = app
    @property
    def rows(self): return [self.app.stock for _ in "a"]
class Outer:
    def __init__(self, app): self.inner = Inner(app)
    def work(self): return self.inner.rows
def counting(function):
    @functools.wraps(function)
    def wrapper(app): return len(app.stock), function(app)
    return wrapper
"""
MEMBERS = """
    def __init__(self): self.helper, self.bound = Outer(self), [self.plain]
    def plain(self): return self.stock
    @counting
    def decorated(self): ...
"""


@pytest.mark.parametrize("body", ["self.helper.work()", "self.bound[0]()", "self.decorated()"])
def test_the_fields_that_helpers_and_decorators_use_are_held(first, body):
    assert first.then(migrating(HELPERS + FIRST + MEMBERS, body)).machine.unusable_fields == [
        "stock"
    ]


def test_a_helper_holds_the_fields_of_a_function_that_it_calls(first):
    helpers = HELPERS.replace("self.app.stock", "of(self.app)") + "def of(app): return app.stock\n"
    second = first.then(migrating(helpers + FIRST + MEMBERS, "self.helper.work()"))
    assert second.machine.unusable_fields == ["stock"]


def test_a_helper_in_a_slot_holds_its_fields_too(first):
    source = HELPERS + FIRST + MEMBERS + "    __slots__ = ('helper', '__dict__')\n"
    assert "stock" in first.then(migrating(source, "self.helper.work()")).machine.unusable_fields


@pytest.fixture
def few_rows(monkeypatch):
    monkeypatch.setattr(unit, "KEPT_ROWS", 2)
    monkeypatch.setattr(migration_unit, "KEPT_ROWS", 2)


@pytest.mark.parametrize("deleted", ["", '    note: str = ""\n'])
@pytest.mark.parametrize("change", ["row.price = '2'", "self.items[key] = Item('2')"])
def test_changed_rows_do_not_stay_objects(first, few_rows, deleted, change):
    first.do("self.items.update(((Size.small, str(n)), Item('1', 'kept')) for n in range(200))")
    alive = "SEEN.append(sum(type(it) is Item for it in __import__('gc').get_objects()))"
    body = f"for key, row in self.items.items(): {change}\n        {alive}"
    second = first.then(migrating(FIRST.replace(deleted, ""), body))
    second.migrate()
    assert second.module.SEEN.pop() < 20
    assert second.see("{it.price for it in self.items.values()}") == {"2"}
    assert second.state().count(b"kept") == (200 if deleted or "price" in change else 0)


@pytest.mark.parametrize("seeds", ci_and_deep([range(10), range(10, 400)], 1), ids=str)
def test_a_migration_that_stores_rows_early_equals_a_command(seeds, few_rows):
    more = [
        "for key in self.rows: self.rows[key + 7] = Row([key])",
        "for key, row in self.rows.items(): self.rows.get(key + 3, row).tags.append(row.count)",
        (
            "kept = [it.tags for it in self.rows.values()][:2]\nfor it in self.rows.values(): "
            "it.count += 1\nfor it in kept: it.append(1)"
        ),
    ]
    for seed in seeds:
        rng = random.Random(seed)
        program = [it for _ in range(8) for it in (*test_unit.steps(rng, 1), rng.choice(more))]
        program = [it for it in program if "raise" not in it and "].count" not in it]
        first = Release(test_unit.SOURCE).do("self.rows.update((n, Row([])) for n in range(9))")
        second = first.then(migrating(test_unit.SOURCE, code := f"run(self, {program}, Row)"))
        first.module.run = second.module.run = test_unit.run
        first.do(code)
        second.migrate()
        seen = "repr((dict(self.rows), dict(self.numbers), self.log, self.total))"
        assert second.see(seen) == first.see(seen), seed


@pytest.mark.slow
def test_the_fixture_lists_the_tables_that_have_shrunk(pytester):
    pytester.makepyfile("""
        import pytest
        from raft.objects import Durable, Table, migration
        class First(Durable):
            rows: Table[int, int] = Table({1: 1, 2: 2})
        class Second(First, version=2):
            @migration(2)
            def drop(self): del self.rows[1]
        @pytest.mark.raft_cluster(machine=First, nodes=1)
        def test_it(raft_cluster):
            raft_cluster.run(raft_cluster.client().write(["$data", "tables"]))
            raft_cluster.deploy(Second)
            raft_cluster.migrate()
    """)
    result = pytester.runpytest_subprocess("-p", "no:schemathesis")
    result.assert_outcomes(passed=1)
    heading = "*migrations that changed the number of rows*"
    result.stdout.fnmatch_lines([heading, "*test_it: *the table rows shrinks from 2 to 1 rows"])


def test_a_value_keeps_its_zone_until_the_migration_ends(few_rows):
    source = "class App(Durable):\n    dates: Table[int, datetime]\n"
    body = """self.dates.update((n, datetime(2030, 3, 1, tzinfo=BERLIN)) for n in range(9))
        for n in range(9): self.dates[n] += timedelta(60)"""
    (second := Release(source).then(migrating(source, body))).migrate()
    assert second.see("{it.astimezone(BERLIN).hour for it in self.dates.values()}") == {0}


def test_a_row_that_changes_often_is_logged_once(few_rows):
    source = "class App(Durable):\n    groups: Table[int, list[int]]\n"
    body = "for n in range(900): self.groups.setdefault(n % 9, []).append(n)"
    (second := Release(source).then(migrating(source, body))).migrate()
    assert [table for table, _, _ in second.last_writes].count("groups") == 9
    assert second.see("sum(map(len, self.groups.values()))") == 900
