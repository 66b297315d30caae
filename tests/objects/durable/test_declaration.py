"""The ways to write a class, and state that would not be replicated."""

import sys
import types

import pytest

from raft.errors import BadCommand, CommandError
from raft.internal_interfaces import NewerState
from tests.objects.durable.bench import Bench
from tests.objects.durable.releases import Release, module_of, refusal

BODY = "    total: int = 0\n    seats: Table[str, str]\n"
STYLES = {
    "plain": f"class App(Durable):\n{BODY}    tags: list[str] = []",
    "attrs": f"@define\nclass App(Durable):\n{BODY}    tags: list[str] = []",
    "attrs with a validator": f"@define(slots=False)\nclass App(Durable):\n{BODY}"
    "    tags: list[str] = field(factory=list, validator=validators.max_len(5))",
    "dataclass": f"@dataclass\nclass App(Durable):\n{BODY}"
    "    tags: list[str] = dataclasses.field(default_factory=list)",
    "slots": f"@dataclass(slots=True)\nclass App(Durable):\n{BODY}"
    "    tags: list[str] = dataclasses.field(default_factory=list)",
    "init": "class App(Durable):\n    total: int\n    seats: Table[str, str]\n    tags: list[str]\n"
    "    def __init__(self, total=0):\n        self.total, self.tags = total, []",
    "mixin": f"class Mixin:\n{BODY}class Base(Durable):\n    tags: list[str] = []\n"
    "class App(Mixin, Base):",
    "generic": "T = TypeVar('T')\nclass Base(Durable, Generic[T]):\n    total: int = 0\n"
    "    seats: Table[T, T] = Table()\n    tags: list[T] = []\nclass App(Base[str]):",
    "strings": "class App(Durable):\n    total: 'int' = 0\n    seats: 'Table[str, str]'\n"
    "    tags: 'list[str]' = []\n    _log: 'OnlyForTypeCheckers'\n    kinds: 'ClassVar[Other]' = 1",
}
CHANGE = "self.total += 1; self.seats['a'] = 'b'; self.tags.append('c')"
SEEN = "self.total, dict(self.seats), self.tags"


@pytest.mark.parametrize("style", STYLES)
def test_a_class_works_with_and_without_a_node(style):
    module = module_of(STYLES[style])
    for _ in range(2):
        (alone := module.App()).do(CHANGE)
        assert (alone.total, dict(alone.seats), alone.tags) == (1, {"a": "b"}, ["c"])
    restarted = Release(STYLES[style]).do(CHANGE).then(STYLES["plain"])
    assert restarted.see(SEEN) == (1, {"a": "b"}, ["c"])


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("name", ["total", "seats"])
def test_a_proxy_has_no_fields(style, name):
    with pytest.raises(AttributeError, match="read it in a @query"):
        getattr(Release(STYLES[style]).proxy, name)


LATER = """
from dataclasses import dataclass
from datetime import date
from raft.objects import *
class App(Durable):
    rows: Table[int, Row]
    @command
    def put(self, row: Row) -> Row:
        self.rows[1] = row
        return row
@dataclass
class Row:
    date: date
    next: Row | None = None
"""


@pytest.mark.parametrize("is_lazy", [False, True][: 1 + (sys.version_info >= (3, 14))])
def test_annotations_may_name_later_classes(is_lazy, monkeypatch):
    monkeypatch.setitem(sys.modules, "later", module := types.ModuleType("later"))
    source = LATER.replace("date: date", "day: date") if is_lazy else LATER
    exec(("" if is_lazy else "from __future__ import annotations") + source, vars(module))
    row = module.Row(module.date.min, module.Row(module.date.max))
    assert Bench(module.App).proxy.put(row) == row
    assert module.App().put(row) is row


def test_a_private_field_is_stored_and_a_constant_is_not():
    source = "class App(Durable):\n    _count: int = 0\n    LIMIT: int = 1\n    most: Final = 1"
    second = Release(source).do("self._count += 1").then(source.replace("= 1", "= 2"))
    assert second.see("self._count, self.LIMIT, self.most") == (1, 2, 2)


LOCAL = """
class App(Durable):
    total: int = 0
    seats: Table[str, str]
    prices = {"a": [1]}
    count = 0
    def __init__(self):
        self._seen = set()
    @property
    def double(self):
        return 2 * self.total
    @double.setter
    def double(self, value):
        self.total = value // 2
"""


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("self.totl = 1", "totl"),
        ("self.count += 1", "count"),
        ("self._cache = {}", "_cache"),
        ("self._seen.add(1)", "_seen"),
        ("self.prices['a'].append(2)", "prices"),
    ],
)
def test_a_change_of_an_attribute_that_is_no_field_fails_and_is_undone(code, name):
    release = Release(LOCAL)
    assert f"App.{name} is not a field, and is not stored; declare it" in release.failure(code)
    assert release.see("self.count, self._seen, self.prices") == (0, set(), {"a": [1]})


def test_the_program_may_change_other_attributes_between_commands():
    release = Release(LOCAL)
    release.instance.notifier = release.instance.prices["b"] = [2]
    assert release.do("self.double = 4").see("self.total") == 2


@pytest.mark.parametrize("value", ["Table()", "{}"])
def test_a_table_cannot_be_replaced(value):
    assert "use its clear() and update()" in Release(LOCAL).failure(f"self.seats = {value}")


@pytest.mark.parametrize("code", ["setattr(self, 'total', 1)", "self.seats.update(a='b')"])
def test_a_query_cannot_assign(code):
    with pytest.raises(CommandError, match="only a command can change"):
        Release(LOCAL).see(code)


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("items = []", "App.items is not a field"),
        ("def __init__(self): self._seats = Table()", "App._seats is not a field"),
        ("_ids = itertools.count()", "App._ids is not a field"),
        ("total: int", "the default of App.total: it has no value in a new cluster; give it a"),
        ("total: int = None", "the default of App.total: expected int, got None"),
        ("seats: Table", "App.seats: a table needs the types of its keys and rows"),
        ("_rows: dict[str, complex] = {}", "App._rows: complex cannot be stored"),
        ("using: int = 0", "App.using: this name is reserved"),
        ("@query\n    def usage(self): ...", "App.usage: this name is reserved"),
        ("changes: int = 0", "App.changes: this name is reserved"),
        ("@command\n    async def go(self): ...", "App.go(): it must return its result"),
        ("@query\n    def go(self, to: complex): ...", "App.go(): to: complex cannot be stored"),
    ],
)
def test_what_cannot_work_is_refused_at_the_start(body, text):
    assert text in refusal(f"class App(Durable):\n    {body}")


@pytest.mark.parametrize("decorator", ["", "@define"])
def test_a_cached_property_lasts_for_one_call(decorator):
    release = Release(
        f"{decorator}\nclass App(Durable):\n    total: int = 0\n"
        "    @cached_property\n    def view(self): return [self.total]"
    )
    assert release.see("self.view, self.view is self.view") == ([0], True)
    assert release.do("self.total = self.view[0] + 1").see("self.view") == [1]


def test_methods_may_lack_annotations_and_take_any_number_of_arguments():
    proxy = Release(
        """
class App(Durable):
    @command
    def echo(self, value): return value
    @command
    def wrong(self): return Decimal(1)
    @query
    def join(self, a: int, b: int = 2, /, *days: date, c: int = 3, **more: Decimal) -> str:
        return repr((a, b, days, c, more))
"""
    ).proxy
    assert proxy.echo({"a": [1]}) == {"a": [1]}
    assert proxy.join(1) == "(1, 2, (), 3, {})"
    found = proxy.join(1, 5, "0001-01-01", d=7)
    assert found == "(1, 5, (datetime.date(1, 1, 1),), 3, {'d': Decimal('7')})"
    with pytest.raises(CommandError, match=r"the result of wrong\(\): .* annotate its type"):
        proxy.wrong()
    with pytest.raises(BadCommand, match="missing a required"):
        proxy.join()


def test_a_new_table_has_its_initial_rows_before_it_is_recorded_and_only_once():
    source = "class App(Durable):\n    plans: Table[str, int] = Table({'free': 0})"
    older = Release("class App(Durable):\n    total: int = 0")
    for earlier in None, older:
        assert Release(source, earlier, follows=True).see("dict(self.plans)") == {"free": 0}
    assert older.then(source).do("del self.plans['free']").then(source).see("len(self.plans)") == 0


def test_a_reserved_name_may_be_the_former_name_of_a_field():
    source = "class App(Durable):\n    limits: int = 0"
    renamed = "class App(Durable, renamed={'quotas': 'limits'}):\n    quotas: int = 0"
    assert Release(source).do("self.limits = 5").then(renamed).see("self.quotas") == 5


def test_two_methods_cannot_have_one_stored_name():
    source = "class App(Durable, renamed={'do': 'see'}):\n    total: int = 0"
    assert "is stored under the name see" in refusal(source)


def test_two_fields_that_begin_with_one_table_stay_apart():
    source = "seed = Table()\n@define\nclass App(Durable):\n"
    source += "".join(f"    {name}: Table[int, int] = Factory(lambda: seed)\n" for name in "ab")
    assert Release(source).do("self.a[1] = 1").see("dict(self.a), dict(self.b)") == ({1: 1}, {})


def test_data_of_a_later_format_asks_for_an_upgrade():
    with pytest.raises(NewerState, match="format 4: upgrade txraft"):
        Release(LOCAL).machine.check_schema(b'{"format":4,"version":1}')
