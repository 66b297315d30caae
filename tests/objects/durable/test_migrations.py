"""Migrations convert what has changed its type, lose nothing, and erase what is retired."""

import gc
from functools import partial

import pytest
from msgspec.structs import replace

from raft.errors import BadConfiguration, CommandFailed
from raft.internal_interfaces import SwitchFailed
from raft.objects.durable.schema import compatibility
from tests.objects.durable.releases import Release, refusal, with_keywords

FIRST = """
@dataclass
class Line:
    price: str
    secret: str = ""
@dataclass
class Order:
    lines: list[Line | date | str]
class App(Durable):
    prices: Table[str, str]
    orders: Table[int, Order]
    total: str = "0"
"""
FILL = """
self.prices.update({"1": "1.5", "2": "2.5"})
self.orders[1] = Order([Line("3", "hidden"), date.min])
self.total = "4"
"""
INT_KEYS = FIRST.replace("Table[str, str]", "Table[int, Decimal]")
CONVERT = "self.prices.update((int(k), Decimal(v)) for k, v in self.former('prices'))"


def migrating(source, *bodies, **keywords):
    for version, body in enumerate(bodies, 2):
        source += f"    @migration({version})\n    def to_{version}(self):\n        {body}\n"
    return with_keywords(source, version=len(bodies) + 1, **keywords)


@pytest.fixture
def first():
    return Release(FIRST).do(FILL)


def migrated(earlier, source):
    (release := earlier.then(source)).migrate()
    return release.then(source)


def failure(earlier, source):
    """Return why the migration fails. The earlier release must still find its data."""
    release = earlier.then(source)
    before = release.state()
    with pytest.raises(SwitchFailed) as caught:
        release.migrate()
    assert release.state() == before
    assert release.then(earlier.source).see("len(self.prices), self.total") == (2, "4")
    return str(caught.value)


def test_a_field_whose_type_has_changed_is_unusable_until_its_migration(first):
    source = migrating(INT_KEYS, CONVERT)
    assert "the migration of prices has not run" in first.then(source).failure("len(self.prices)")
    second = migrated(first, source)
    assert second.see("dict(self.prices)") == {1: 1.5, 2: 2.5}


@pytest.mark.parametrize(
    ("pairs", "body", "seen", "expected"),
    [
        (
            ('total: str = "0"', "total: int = 0"),
            "self.total = int(next(self.former('total'))[1])",
            "self.total",
            4,
        ),
        (
            ('total: str = "0"', "total: Table[str, int]"),
            "self.total.update((text, 1) for _, text in self.former('total'))",
            "dict(self.total)",
            {"4": 1},
        ),
        (
            ("prices: Table[str, str]", "prices: list[str] = []"),
            "self.prices += [key for key, _ in self.former('prices')]",
            "self.prices",
            ["1", "2"],
        ),
        (
            ("total:", "count: int = 0\n    total:"),
            "self.count = len(list(self.former('prices')))",
            "self.count, len(self.prices)",
            (2, 2),
        ),
    ],
)
def test_a_migration_reads_any_field(first, pairs, body, seen, expected):
    assert migrated(first, migrating(FIRST.replace(*pairs), body)).see(seen) == expected


def test_former_rows_have_the_names_and_defaults_of_the_former_release(first):
    source = FIRST.replace("price:", "cost:").replace(
        'secret: str = ""', "secret: str\n    n: int = 5"
    )
    second = first.then(with_keywords(source, renamed={"Line.cost": "price"}))
    third = migrated(
        second,
        migrating(
            source.replace("Table[int, Order]", "Table[str, int]"),
            "self.total = repr([(dict(r.lines[0]), r.lines[0]['price'], r.lines[1]) "
            "for _, r in self.former('orders')]); self.orders.clear()",
        ),
    )
    line = {"cost": "3", "secret": "hidden", "n": 5}
    assert third.see("self.total") == f"[({line}, '3', datetime.date(1, 1, 1))]"


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("pass", "it must read self.former('prices') to the end"),
        ("self.former('prices')", "it must read self.former('prices') to the end"),
        ("next(self.former('prices'))", "it must read self.former('prices') to the end"),
        ("self.former('prises')", "names no stored field; there are orders, prices, total"),
        ("self.prices.update(self.former('prices'))", "a key of prices: expected a key like int"),
    ],
)
def test_a_migration_that_would_lose_rows_fails(first, body, text):
    assert text in failure(first, migrating(INT_KEYS, body))


def test_former_works_only_in_a_migration(first):
    with pytest.raises(CommandFailed):
        first.do("self.former('prices')")


DOUBLE = "for key in self.prices: self.prices[key] *= 2"


@pytest.mark.parametrize(
    ("bodies", "price"),
    [((CONVERT, DOUBLE), 3), (("self.total = '5'", CONVERT), 1.5), ((CONVERT, DOUBLE, DOUBLE), 6)],
)
def test_several_migrations_run_in_a_row(first, bodies, price):
    assert migrated(first, migrating(INT_KEYS, *bodies)).see("self.prices[1]") == price


@pytest.mark.parametrize("bodies", [(DOUBLE, CONVERT), (CONVERT, CONVERT)])
def test_a_migration_never_works_on_rows_of_another_version_than_it_expects(first, bodies):
    assert "first upgrade to a release that has only" in failure(
        first, migrating(INT_KEYS, *bodies)
    )


def test_a_later_migration_sees_the_rows_of_an_earlier_one_as_former(first):
    bodies = "self.total += 'a'", "self.total = dict(self.former('total'))[None] + 'b'"
    assert migrated(first, migrating(FIRST, *bodies)).see("self.total") == "4ab"


def test_a_field_that_takes_a_retired_name_is_not_erased(first):
    source = FIRST.replace("prices:", "costs:")
    source = migrating(source, "pass", retired=["costs"], renamed={"costs": "prices"})
    assert migrated(first, source).see("len(self.costs)") == 2


def test_a_migration_reads_a_retired_table_and_erases_it(first):
    source, body = FIRST.replace("prices:", "costs:"), "self.costs.update(self.former('prices'))"
    second = migrated(first, migrating(source, body, retired=["prices"]))
    assert second.see("dict(self.costs)") == {"1": "1.5", "2": "2.5"}
    assert second.state().count(b"1.5") == 1


def test_a_migration_erases_retired_fields_of_rows_and_nothing_else(first):
    source = FIRST.replace('    secret: str = ""\n', "").replace('    total: str = "0"\n', "")
    assert b"hidden" in migrated(first, migrating(source, "pass")).state()
    second = migrated(first, migrating(source, "pass", retired=["Line.secret"]))
    assert b"hidden" not in second.state()
    third = second.then(migrating(FIRST.replace('secret: str = ""', "secret: int = 1"), "pass"))
    assert third.see("self.orders[1], self.total") == third.value(
        "Order([Line('3'), date.min]), '4'"
    )


def test_retired_fields_are_erased_within_recursive_types():
    source = """
@dataclass
class Leaf:
    secret: str = ""
@dataclass
class Node:
    parts: "dict[str, tuple[int, deque[Node | Leaf]]]"
    next: "Node | None" = None
class App(Durable):
    root: Node | Leaf = Leaf()
"""
    tree = "Node({}, Node({'a': (1, deque([Node({'b': (2, deque([Leaf('hidden')]))})], 5))}))"
    first = Release(source).do(f"self.root = {tree}")
    source = migrating(source.replace('secret: str = ""', "pass"), "pass", retired=["Leaf.secret"])
    second = migrated(first, source)
    assert b"hidden" not in second.state()
    assert repr(second.see("self.root")) == repr(second.value(tree.replace("'hidden'", "")))


CHILDREN = '    children: "Entries" = ()\n'
TREE = f"""
from typing_extensions import TypeAliasType
@dataclass
class File:
    size: int = 0
@dataclass
class Folder:
    name: str
{CHILDREN}
Entries = ENTRIES
class App(Durable):
    items: Table[int, Entries]
    size: int = 0
"""


def without_recursion(merged):
    """Return the `merged` of txraft 0.3, which forgot that a union was recursive."""
    return lambda old, *rest: merged(replace(old, recursive=False), *rest)


@pytest.mark.parametrize("is_recorded", [True, False], ids=["recorded", "as-0.3-left-it"])
@pytest.mark.parametrize(
    "entries", ["tuple[File | Folder, ...]", "TypeAliasType('Entries', tuple[File | Folder, ...])"]
)
def test_a_former_row_is_whole_after_its_recursive_field_was_deleted(
    entries, is_recorded, monkeypatch
):
    source = TREE.replace("ENTRIES", entries)
    first = Release(source).do("self.items[1] = (Folder('docs', (File(123),)),)")
    source = source.replace(CHILDREN, "")
    with monkeypatch.context() as patch:
        if not is_recorded:
            patch.setattr(compatibility, "merged", without_recursion(compatibility.merged))
        second = first.then(source).do("self.size = 1")
    body = "self.size = dict(self.former('items'))[1][0]['children'][0]['size']"
    assert migrated(second, migrating(source, body)).see("self.size") == 123
    edited = second.then(source.replace("name: str", "name: str\n    count: int = 2"))
    assert edited.do("self.items[1][0].name = 'new'").see("self.items[1][0].count") == 2
    expected = "(Folder(name='new', children=(File(size=123),)),)"
    assert repr(edited.then(first.source).see("self.items[1]")) == expected


@pytest.mark.parametrize("read", ["it[at]", "it.get(at)", "getattr(it, at)", "at in it and it[at]"])
def test_a_former_row_has_the_fields_that_the_migrating_release_renames_or_deletes(first, read):
    second = first.then(FIRST.replace("    secret:", "    count: int = 5\n    secret:"))
    body = (
        "it = next(self.former('orders'))[1].lines[0]; "
        f"self.total = repr([{read} for at in ('price', 'count')])"
    )
    source = FIRST.replace("price: str", "cost: str | None")
    source = migrating(source, body, renamed={"Line.cost": "price"})
    assert migrated(second, source).see("self.total") == "['3', 5]"


SHOP = """
@dataclass
class Order:
    price: int
    day: str = "31.12.2020"
    cents: int | None = None
class App(Durable):
    orders: Table[int, Order]
    refunds: Table[int, Order]
    counts: Table[int, int]
    total: int = 0
    visits: int = 0
    RATE = 100
    @command
    def convert(self, key: int) -> None:
        self._find(key).price *= self.RATE
    def _find(this, key):
        return this.orders[key] if key < 9 else this._find(0)
    @property
    def first(self):
        return self.orders[0]
"""
EACH = "for key, it in self.orders.items(): "
TO_CENTS = EACH + "it.price *= 100"
FILL_CENTS = EACH + "it.cents = it.price * 100"
PLACE = "self.orders[-1] = Order(700, cents=70000)"


def deployed(*bodies):
    """Return a release that leads before its migrations have run."""
    first = Release(SHOP).do("self.orders.update({0: Order(15), 1: Order(15)})")
    return first.then(migrating(SHOP, *bodies))


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (TO_CENTS, PLACE),
        (TO_CENTS, "self.orders[0].price += 50"),
        (TO_CENTS, "self.visits = self.orders[0].price"),
        (TO_CENTS, "assert self.orders[0].price > 100"),
        (TO_CENTS + "; 1 / (1 - key)", PLACE),
        ("for k, it in self.former('orders'): self.orders[k] = Order(it['price'] * 100)", PLACE),
        (EACH + "d, m, y = it.day.split('.'); it.day = f'{y}-{m}-{d}'", PLACE),
        (EACH + "it.price *= 100 if key < 0 else 1", PLACE),
        (EACH + "self.counts[0] = self.counts.get(0, 0) + 1", "self.counts[0] = 1"),
        (FILL_CENTS, "self.orders[0].cents = 50"),
        ("[self.convert(key) for key in (0, 1)]", PLACE),
        ("list(map(lambda key: self.convert(key), (0, 1)))", PLACE),
        ("a = 1; self.total = a", "self.total += 50"),
        ("self.total *= 100", "self.total += 50"),
        (
            FILL_CENTS + "\n        for it in self.refunds.values(): it.price *= 100",
            "self.refunds[0] = Order(700)",
        ),
    ],
)
def test_a_command_cannot_use_the_fields_of_a_migration_that_has_not_run(body, code):
    second = deployed(body)
    assert "has not run" in second.failure(code)
    assert second.machine.unusable_fields
    assert second.do("self.visits += 1").see("self.visits, self.orders[0].price") == (1, 15)


@pytest.mark.parametrize("bodies", [(TO_CENTS,), (FILL_CENTS, TO_CENTS), (TO_CENTS, "pass")])
def test_each_price_is_converted_once(bodies):
    second = deployed(*bodies)
    assert "the migration of orders has not run" in second.failure(PLACE)
    second.migrate()
    assert second.do(PLACE).see("[it.price for it in self.orders.values()]") == [700, 1500, 1500]
    assert not second.machine.unusable_fields


def test_keep_serving_holds_only_for_its_own_migration():
    second, third = (
        migrating(SHOP, FILL_CENTS, *more).replace("(2)", "(2, keep_serving=True)")
        for more in ([], [TO_CENTS])
    )
    release = Release(SHOP).then(second).do(PLACE)
    assert not release.machine.unusable_fields
    assert "has not run" in release.then(third).failure(PLACE)
    release.migrate()
    assert "has not run" in release.then(third).failure(PLACE)


@pytest.mark.parametrize(
    "body",
    [
        "getattr(self, 'orders')[0].price *= 100",
        "it = self; it.orders[0].price *= 100",
        "a = 0; convert(self, a.real)",
        "self.first.price *= 100",
        "super().convert(0)",
    ],
)
def test_a_migration_that_passes_self_on_counts_as_using_every_field(body):
    assert "visits has not run" in deployed(body).failure("self.visits += 1")


def test_data_whose_migration_was_deleted_is_refused(first):
    both = migrating(FIRST, DOUBLE, "pass")
    later = both.replace("@migration(2)", "")
    assert "@migration(2)" in refusal(later, first)
    migrated(migrated(first, migrating(FIRST, DOUBLE)), later)
    for source in (later, with_keywords(FIRST, version=2)):
        with pytest.raises(BadConfiguration, match=r"@migration\(2\)"):
            list(Release(source).machine.checking(first.machine.snapshot()))


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("self.totl = '5'", "App.totl is not a field"),
        ("return (each for each in self.prices)", "TypeError"),
        ("raise SystemExit", "SystemExit"),
        ("raise dataclass(frozen=True)(type('Frozen', (Exception,), {}))()", "Frozen"),
    ],
)
def test_a_migration_that_misses_its_field_or_does_not_end_normally_fails(first, body, text):
    assert text in failure(first, migrating(FIRST, body))


def test_a_migration_can_start_timers_for_the_rows_that_exist(first):
    body = "for key in self.prices: self.start_timer(key, 60, self.do, 'pass')"
    assert migrated(first, migrating(FIRST, body)).machine.timer_counts() == (2, 0)


def test_the_fields_of_timers_cannot_be_retired(first):
    first.do("self.start_timer('t', 60, self.do, 'pass')")
    second = migrated(first, migrating(FIRST, "pass", retired=["_raft_timers"]))
    assert second.machine.timer_counts() == (1, 0)


def test_a_migration_collects_its_cyclic_garbage(first, request):
    # The tests of the simulator's commands raise the thresholds of their process.
    request.addfinalizer(partial(gc.set_threshold, *gc.get_threshold()))
    gc.set_threshold(700, 10, 10)
    cycle = "class Cycle:\n    def __init__(self): self.own = self\n"
    cycle += "    def __del__(self): SEEN.append(1)\n"
    body = "all(Cycle() for _ in range(50_000)); self.total = str(len(SEEN) > 25_000)"
    assert migrated(first, migrating(cycle + FIRST, body)).see("self.total") == "True"
    assert gc.get_threshold() == (700, 10, 10)


def test_the_active_version_changes_with_the_migration(first):
    second = first.then(migrating(FIRST, "pass"))
    assert second.see("self.active_version") == 1
    second.migrate()
    assert second.see("self.active_version") == 2


def test_a_former_record_is_stored_as_any_value_by_the_advised_step(first):
    source = "from typing import Any\n" + FIRST + "    archive: Table[int, Any]\n"
    body = "self.archive[1] = %s(next(self.former('orders'))[1].lines[0])"
    assert "such as dict(row)" in failure(first, migrating(source, body % ""))
    second = migrated(first, migrating(source, body % "dict"))
    assert second.see("self.archive[1]") == {"price": "3", "secret": "hidden"}


def test_the_refusal_of_a_further_key_says_how_to_keep_the_former_rows(first):
    loop = "for key, text in %s: self.prices[key + 'x'] = text"
    remedy = "list(self.prices.items())"
    assert remedy in failure(first, migrating(FIRST, loop % "self.former('prices')"))
    assert migrated(first, migrating(FIRST, loop % remedy)).see("len(self.prices)") == 4
