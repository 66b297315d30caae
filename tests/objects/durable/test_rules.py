"""Each rule refuses a faulty act, and leaves correct programs of the same shape alone."""

import functools
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed

from raft.errors import BadBackup, BadConfiguration, CommandError, CommandFailed, Refused, Timeout
from raft.internal_interfaces import SwitchFailed
from raft.objects import BlockingProxy, Durable, Refusal, Table, command, query
from raft.objects.durable.reader.defaults import literal_defaults
from raft.objects.durable.values.converters import report_once
from raft.objects.node.extension import DurableExtension
from raft.testing import InProcessCluster
from tests.node.deployment import Deployment
from tests.objects.durable.bench import Bench
from tests.objects.durable.releases import Release, module_of, refusal, with_keywords
from tests.objects.durable.test_migrations import migrating

HELPERS = """
import logging, threading
from typing import ClassVar
HITS = Counter()
class Audit(logging.Logger): ...
class Ids:
    last = 0
    def __init__(self): self.seen, self.numbers = {"a": []}, itertools.count()
    @cached_property
    def prefix(self): return "A"
class Orders:
    __slots__ = ("rows", "ids", "total", "lock", "log", "parts")
    def __init__(self, rows):
        self.rows, self.ids, self.total, self.parts = rows, Ids(), 0, [Ids()]
        self.lock, self.log = threading.Lock(), Audit("audit")
class App(Durable):
    rows: Table[int, str]
    last_id: ClassVar[int] = 0
    names: ClassVar[set] = set()
    count = 0
    def __init__(self): self.orders = Orders(self.rows)
"""
UNSTORED = (
    "[App.last_id, type(self).count, App.names, self.orders.total, vars(self.orders.ids)['seen']]"
)


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("self.orders.total += 1", "App.orders.total"),
        ("self.orders.ids.last += 1", "App.orders.ids.last"),
        ("self.orders.ids.seen['a'].append(1)", "App.orders.ids.seen"),
        ("next(self.orders.ids.numbers)", "App.orders.ids.numbers"),
        ("self.orders.parts[0].last = 1", "App.orders.parts.last"),
        ("App.last_id += 1", "App.last_id"),
        ("type(self).count += 1", "App.count"),
        ("self.names.add(1)", "App.names"),
    ],
)
def test_a_change_of_a_helper_or_a_class_variable_fails_and_is_undone(code, name):
    release = Release(HELPERS)
    assert release.failure(f"self.rows[1] = ''; {code}").startswith(f"no-field: {name} is not")
    assert release.see(UNSTORED) == [0, 0, set(), 0, {"a": []}]


@pytest.mark.parametrize(
    "code",
    [
        "with self.orders.lock: self.orders.log.debug('a')",
        "HITS[self.orders.ids.prefix] += 1",
        "self.orders.total += 1; self.orders.total -= 1",
    ],
)
def test_locks_loggers_cached_properties_and_the_module_may_change(code):
    release = Release(HELPERS)
    release.instance.orders.ids.last = 5
    assert release.do(f"{code}\nself.orders.rows[1] = 'a'").see("self.rows[1]") == "a"


FEES = """
class App(Durable):
    fee: Decimal = Decimal("5")
    began: float = __import__("random").random()
"""


def with_source(source):
    module = module_of(source, keeps_source=True)
    module.__file__ = module.__name__
    return module.App


def deployed(first, second, code="pass"):
    with Deployment(with_source(first), nodes=1) as cluster:
        cluster.write(["do", {"code": code}])
        cluster.deploy(with_source(second))
        cluster.write(["do", {"code": "pass"}])
        cluster.deploy(with_source(first))


def test_an_edited_default_is_refused_while_the_field_has_the_former_one():
    edited = FEES.replace('"5"', '"7"')
    with pytest.raises(BadConfiguration, match="make it the constant FEE"):
        deployed(FEES, edited)
    deployed(FEES, edited, "self.fee += 1")
    deployed(FEES, FEES)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("x: int = 0", "x: float = 0.0"),
        ("x: str = Build.OLD", "x: str = Build.NEW"),
    ],
)
def test_an_equal_default_or_a_constant_of_a_class_is_no_edit(first, second):
    source = "class Build:\n    OLD, NEW = 'ab'\nclass App(Durable):\n    "
    deployed(source + first, source + second)


def test_another_member_of_an_enum_is_an_edited_default():
    source = "class Plan(enum.Enum):\n    A, B = 'ab'\nclass App(Durable):\n    x: Plan = Plan."
    with pytest.raises(BadConfiguration, match="make it the constant X"):
        deployed(source + "A", source + "B")


PRICES = """
CENTS = 1000
LIST = {"standard": CENTS}
@dataclass(frozen=True)
class Price:
    cents: int
@dataclass(frozen=True)
class Stamp:
    cents: int
    id: UUID = dataclasses.field(default_factory=uuid4)
class App(Durable):
    prices: """


@pytest.mark.parametrize(
    "field",
    [
        "dict[str, int] = {'standard': CENTS}",
        "dict[str, int] = LIST",
        "dict[str, int] = dict(standard=1000)",
        "list[Price] = [Price(CENTS)]",
        "int = CENTS",
    ],
)
def test_an_edited_default_of_constants_and_records_is_refused(field):
    with pytest.raises(BadConfiguration, match="make it the constant PRICES"):
        deployed(PRICES + field, (PRICES + field).replace("1000", "1200"))


@pytest.mark.parametrize("field", ["list[int] = [*range(1000, 1300)]", "Stamp = Stamp(1)"])
def test_a_computed_default_that_differs_is_logged(field, caplog):
    report_once.cache_clear()
    deployed(PRICES + field, (PRICES + field).replace("1000", "1200"))
    assert "prices is stored with its former default" in caplog.text


CHANGING = """
import pydantic, typing
NAMES = {"a", "b"}
ONE = {"a": 1}
ONE["b"] = 2
TWO = {"a": 1}
TWO.update(b=2)
THREE = {"a": 1}
dict.update(THREE, b=2)
COUNT = 1
def load():
    global COUNT
class Login(pydantic.BaseModel):
    pin: typing.Annotated[str, pydantic.AfterValidator(str.upper)]
class App(Durable):
    fixed: set[str] = NAMES
    names: list[str] = list(NAMES)
    one: dict[str, int] = ONE
    two: dict[str, int] = TWO
    three: dict[str, int] = THREE
    count: int = COUNT
    login: Login = Login(pin="a")
"""


def test_a_default_that_may_differ_at_each_start_refuses_no_restart():
    assert literal_defaults(with_source(CHANGING)) == {"fixed"}


def test_a_new_field_of_a_record_is_no_edit_of_a_default(caplog):
    report_once.cache_clear()
    first = PRICES + "Price = Price(1)"
    deployed(first, first.replace("cents: int\n", "cents: int\n    tax: int = 0\n", 1))
    assert "former default" not in caplog.text


class Forbidden(Refusal): ...


class Bank(Durable):
    cents: int = 9

    @command
    def take(self, cents: int) -> None:
        self.cents -= cents

    @query
    def left(self) -> int:
        return self.cents

    def take_all(self, amounts):
        return [self.take(each) for each in amounts]

    def in_euros(self):
        return self.left() / 100


class RemoteBank(BlockingProxy, Bank):
    def take_twice(self, cents):
        self.take(cents)
        self.take(cents)


def test_an_undecorated_method_calls_no_command_through_a_proxy():
    proxy = RemoteBank(Bench(Bank))
    with pytest.raises(BadConfiguration, match=r"Bank\.take_all\(\) would run in this process"):
        proxy.take_all([1, 2])
    proxy.take_twice(2)
    assert proxy.in_euros() == 0.05


def test_a_wrapper_around_a_command_runs():
    @functools.wraps(Bank.take)
    def checked(self, cents):
        if cents > 5:
            raise Forbidden
        Bank.take(self, cents)

    bench = Bench(type("Checked", (Bank,), {"take": command(checked)}))
    with pytest.raises(Forbidden):
        bench.proxy.take(6)
    bench.proxy.take(5)
    assert bench.proxy.left() == 4


@pytest.mark.parametrize("marks", ["@command\n    @query", "@query\n    @command"])
def test_a_method_is_a_command_or_a_query(marks):
    source = f"class App(Durable):\n    {marks}\n    def view(self) -> None: ..."
    assert "App.view() has @command and @query" in refusal(source)


def test_a_class_that_has_forgotten_its_base_is_told_so():
    with pytest.raises(BadConfiguration, match=r"give it the base class raft\.objects\.Durable"):
        InProcessCluster(type("Seats", (), {"take": vars(Bank)["take"]}))


HOLDS = """
from raft.objects import convert_rows, convert_timers
class App(Durable):
    holds: Table[int, str]
    @command
    def expire(self, number: int, reason: str = "") -> None:
        self.holds[number] += reason
"""


@pytest.fixture
def holds():
    timer = "self.start_timer('hold-1', 60, self.expire, 1, '!')"
    return Release(HOLDS).do(f"self.holds.update({{0: 'paid', 1: 'unpaid'}}); {timer}")


def test_a_version_needs_its_migration(holds):
    assert "Write @migration(2)" in refusal(with_keywords(HOLDS, version=2), holds)
    third = migrating(HOLDS, "pass").replace("version=2", "version=3")
    assert "Write @migration(3)" in refusal(third, holds)


def test_another_migration_cannot_take_a_version_that_the_data_has(holds):
    def source(name, **keywords):
        method = f"    @migration(2)\n    def {name}(self): ...\n"
        return with_keywords(HOLDS + method, version=2, **keywords)

    (second := holds.then(source("first"))).migrate()
    assert "other() would never run" in refusal(source("other"), second)
    second.then(source("other", renamed={"other": "first"}))
    second.then(with_keywords(HOLDS, version=2))


def test_a_migration_waits_for_its_backup_until_the_operator_insists(monkeypatch, logged_errors):
    monkeypatch.setattr(DurableExtension, "_back_up", lambda _: succeed("the disk has failed"))
    with Deployment(module_of(HOLDS).App, nodes=1) as cluster:
        cluster.write(["do", {"code": "self.holds[1] = 'a'"}])
        cluster.deploy((second := module_of(migrating(HOLDS, "self.holds[1] += 'b'"))).App)
        with pytest.raises(Refused, match="backup before the migration has failed"):
            cluster.migrate()
        cluster.read(["see", {"code": "self.holds[1]"}])
        cluster.migrate()
        cluster.read(["see", {"code": "self.holds[1]"}])
    assert second.SEEN == ["a", "ab"]
    logged_errors.flush()


STATES = """
from raft.objects import convert_rows
class State(enum.%s):
    NEW = enum.auto()
    OLD = enum.auto()
    PAID = enum.auto()
@dataclass
class Order:
    state: State
class App(Durable):
    orders: Table[int, Order]
"""


@pytest.mark.parametrize("base", ["Enum", "IntEnum", "StrEnum"])
@pytest.mark.parametrize("operator", ["==", "is"])
@pytest.mark.parametrize("deleted", ["", "    OLD = enum.auto()\n"])
def test_a_former_member_is_only_that_of_its_name(base, operator, deleted):
    first = Release(STATES % base).do("self.orders.update(enumerate(map(Order, State)))")
    source = first.source.replace("state: State", "state: tuple[str, bool]").replace(deleted, "")
    changes = f"{{'state': (row.state.name, row.state {operator} State.PAID)}}"
    second = first.then(migrating(source, f"convert_rows(self.orders, lambda row: {changes})"))
    if operator == "is" and deleted and base != "StrEnum":
        # PAID has another number now, so no member of this code can stand for the former one.
        with pytest.raises(SwitchFailed, match="compare members with =="):
            second.migrate()
        return
    second.migrate()
    found = dict(second.see("[each.state for each in self.orders.values()]"))
    assert found == {"NEW": False, "OLD": False, "PAID": True}


@pytest.mark.parametrize(
    ("bodies", "text"),
    [
        (["for key, _ in self.former('holds'): del self.holds[key]"], "only the rows that you"),
        (["convert_rows(self.holds, lambda row: row)", "pass"], "first upgrade to a release"),
    ],
)
def test_a_failure_in_a_table_of_a_new_type_names_its_cause(holds, bodies, text):
    with pytest.raises(SwitchFailed, match=text):
        holds.then(migrating(HOLDS.replace("int, str", "int, int"), *bodies)).migrate()


def test_a_converted_timer_needs_a_new_name_if_that_has_its_key(holds):
    body = "convert_timers(self.expire, lambda given: {'number': given['number'] + 1})"
    with pytest.raises(SwitchFailed, match="also give new_name"):
        holds.then(migrating(HOLDS, body)).migrate()


SHIFTS = [
    "convert_rows(self.holds, new_key=lambda key, row: key + 1)",
    "old = self.former('holds'); self.holds.clear(); self.holds.update((a + 1, b) for a, b in old)",
    "old = dict(self.former('holds')); self.holds.clear(); self.holds[2] = old[1]",
]


@pytest.mark.parametrize("body", SHIFTS)
def test_a_moved_key_may_not_stay_in_a_timer(holds, body):
    with pytest.raises(SwitchFailed, match=r"call convert_timers\(self\.expire, lambda"):
        holds.then(migrating(HOLDS, body)).migrate()
    holds.then(migrating(HOLDS, f"{body}; convert_timers(self.expire, lambda _: {{}})")).migrate()
    holds.then(migrating(HOLDS, f"{body}; self.cancel_timer('hold-1')")).migrate()


def test_a_timer_may_keep_a_key_that_stays(holds):
    body = "convert_rows(self.holds, new_key=lambda key, row: key or 9)"
    holds.then(migrating(HOLDS, body)).migrate()


@pytest.mark.parametrize("when", ["60", "self.context.date + timedelta(seconds=60)"])
def test_a_converted_timer_has_its_new_name_and_arguments_and_keeps_its_time(when):
    body = SHIFTS[0] + (
        "; convert_timers(self.expire, lambda given: {'number': given['number'] + 1}, "
        "new_name=lambda name, given: f'hold-{given[\"number\"] + 1}')"
    )
    timers = f"[self.start_timer(f'hold-{{n}}', {when}, self.expire, n, '!') for n in (0, 1)]"
    with Deployment(module_of(HOLDS).App, nodes=1) as cluster:
        cluster.write(["do", {"code": f"self.holds.update({{0: 'a', 1: 'b'}}); {timers}"}])
        cluster.deploy((second := module_of(migrating(HOLDS, body))).App)
        cluster.migrate()
        cluster.write(["do", {"code": "assert self.cancel_timer('hold-1')"}])
        for seconds, rows in (30, {1: "a", 2: "b"}), (40, {1: "a", 2: "b!"}):
            cluster.advance(seconds)
            cluster.read(["see", {"code": "dict(self.holds)"}])
            assert second.SEEN.pop() == rows


def test_the_status_has_the_timers_that_a_rollback_leaves_without_their_command():
    first = module_of(HOLDS[: HOLDS.index("    @command")]).App
    with Deployment(first, nodes=1) as cluster:
        for kind, code in (
            (first, "pass"),
            (module_of(HOLDS).App, "self.start_timer('t', 99, self.expire, 1)"),
        ):
            cluster.deploy(kind)
            cluster.write(["do", {"code": code}])
        cluster.deploy(first)
        cluster.advance(3)
        assert "has started timers for expire()" in str(cluster.nodes["n1"].status()["problems"])
        cluster.write(["do", {"code": "self.cancel_timer('t')"}])
        assert "orphaned-timers" not in str(cluster.nodes["n1"].status()["problems"])


def test_the_remedy_for_a_suspected_rename_has_all_candidates():
    source = "@dataclass\nclass User:\n    {}\nclass App(Durable):\n    users: Table[int, User]"
    first = Release(source.format("phone: str = ''"))
    text = refusal(source.format("country: str = ''\n    number: str = ''"), first)
    assert "renamed={'User.country': 'phone'} or renamed={'User.number': 'phone'}" in text


TICKETS = """
from raft.objects import start_pass
class App(Durable):
    parents: Table[int, int | None]
    erased: list[int] = []
    by_parent = Index[int, int, int | None]("parents", lambda _, it: it, references="parents")
    @command
    def erase(self, number: int) -> None:
        if number != 99:
            del self.parents[number]
        self.erased.append(number)
"""


@pytest.mark.parametrize(
    ("parents", "left"),
    [
        ({1: None, 2: 1, 3: 2}, []),
        ({n: n - 1 or None for n in range(1, 60)}, []),
        ({1: None, 2: 4, 3: 1, 4: 3, 5: 2}, []),
        ({1: None, 2: 1, 3: None, 4: 3, 99: 2}, [1, 2, 99]),
    ],
)
def test_a_pass_repeats_the_rows_that_broke_a_reference(parents, left, logged_texts):
    with Deployment((module := module_of(TICKETS)).App, nodes=1) as cluster:
        start = "start_pass('erase', self.parents, self.erase)"
        cluster.write(["do", {"code": f"self.parents.update({parents}); {start}"}])
        cluster.advance(30)
        cluster.read(["see", {"code": "[*self.parents], sorted(self.erased)"}])
        assert module.SEEN.pop() == (left, sorted(parents.keys() - {*left} | {99} & {*left}))
        assert not cluster.nodes["n1"].replica.machine.store["_raft_pass_skips"].count
    assert any("has skipped a row" in each for each in logged_texts) == bool(left)


def test_a_pass_cannot_have_the_name_of_a_timer():
    release = Release(TICKETS).do("self.parents[1] = None; self.start_timer('t', 9, self.erase, 1)")
    start = "start_pass('{}', self.parents, self.erase)"
    assert "a timer has the name of this pass" in release.failure(start.format("t"))
    release.do(f"assert {start.format('p')}; assert not {start.format('p')}")


JOBS = """
@dataclass
class Charge:
    cents: int
class App(Durable):
    @command
    def settle(self) -> None:
        self.enqueue("payments", Charge(1))
"""


@pytest.mark.parametrize(
    ("keywords", "is_same"),
    [({"renamed": {"Refund": "Charge"}}, True), ({"retired": ["Charge"]}, False)],
)
def test_a_replaced_class_of_jobs_must_be_declared(keywords, is_same):
    first, second = module_of(JOBS), JOBS.replace("Charge", "Refund")
    charge = vars(first).pop("Charge")
    with Deployment(first.App, nodes=1) as cluster:
        first.Charge = charge
        cluster.write(["settle"])
        queue = cluster.blocking_coordination().queue("payments", charge)
        with queue.get(timeout=5):
            del first.Charge
        with pytest.raises(BadConfiguration, match="Refund is new in the queue 'payments'"):
            cluster.deploy(module_of(second).App)
        cluster.install("n1", module_of(with_keywords(second, **keywords)).App)
        cluster.write(["settle"])
        with nullcontext() if is_same else pytest.raises(Timeout), queue.get(timeout=5) as job:
            assert job.value == charge(1)


@pytest.mark.parametrize(
    ("before", "after", "is_refused"),
    [
        ("date", "date | str", True),
        ("list[int]", "list[int] | set[int]", True),
        ("str", "str | date", False),
        ("date", "date | int | None", False),
    ],
)
def test_a_union_is_not_widened_by_a_member_that_is_sent_alike(before, after, is_refused):
    source = "class App(Durable):\n    rows: Table[int, {}]"
    first = Release(source.format(before))
    if is_refused:
        assert "whose members are sent alike" in refusal(source.format(after), first)
    else:
        first.then(source.format(after))


def test_the_backup_of_an_unrelated_class_is_refused(tmp_path):
    class Shop(Durable):
        stock: Table[str, int]

    class Successor(Shop, retired=["cents"]): ...

    backup = str(tmp_path / "backup")
    with Deployment(Bank, nodes=1) as cluster:
        cluster.write(["take", {"cents": 1}])
        cluster.run(cluster.caller.backup(backup))
    with Deployment(Shop, nodes=1) as cluster:
        with pytest.raises(
            BadBackup, match="all its data is in fields that this class lacks: cents"
        ):
            cluster.run(cluster.caller.restore(backup, replace=True))
        cluster.deploy(Successor)
        cluster.run(cluster.caller.restore(backup, replace=True))


@pytest.mark.parametrize("shows", [None, False])
def test_without_tracebacks_the_log_has_no_timer_and_no_key(shows, logged_texts, logged_errors):
    first = HOLDS.replace("int, str", "str, str")
    index = "    by_size = Index[int, str, str]('holds', lambda _, it: 1 // len(it))\n"
    code = "self.holds['ada@x'] = ''; self.start_timer('grace@x', 1, self.expire, 1)"
    with Deployment(module_of(first).App, nodes=1, log_tracebacks=shows) as cluster:
        cluster.write(["do", {"code": code}])
        cluster.advance(5)
        cluster.install("n1", module_of(first + index).App)
        cluster.advance(5)
    logged_errors.flush()
    text = " ".join(logged_texts)
    assert "has failed with KeyError" in text
    assert "The index by_size fails" in text
    assert ["ada@x" in text, "grace@x" in text] == [shows is None] * 2


PLANS = """
@dataclass
class Row:
    name: str
    plan: str = "free"
class App(Durable):
    rows: Table[int, Row]
    @command
    def save(self, row: Row) -> None:
        self.rows[1] = row
    @command
    def save_later(self, row: Row) -> None:
        self.start_timer("save", 5, self.save, row)
"""


@pytest.mark.parametrize(("is_older", "plan"), [(True, "gold"), (False, "free")])
def test_a_timer_runs_as_the_caller_that_has_started_it(is_older, plan):
    old, new = module_of(PLANS.replace('    plan: str = "free"\n', "")), module_of(PLANS)
    with Deployment(old.App, nodes=1) as cluster:
        cluster.write(["do", {"code": "pass"}])
        cluster.deploy(new.App)
        cluster.write(["do", {"code": "self.rows[1] = Row('a', 'gold')"}])
        for each in (old,) if is_older else (old, new):
            type("Remote", (BlockingProxy, each.App), {})(cluster).save_later(each.Row("b"))
        cluster.advance(20)
        cluster.read(["see", {"code": "self.rows[1]"}])
        assert new.SEEN.pop() == new.Row("b", plan)
        assert not cluster.nodes["n1"].replica.machine.store["_raft_lacked"].count


def test_get_fails_for_a_value_that_a_unique_index_has_twice():
    first = Release(HOLDS).do("self.holds.update({1: 'a', 2: 'a', 3: 'b'})")
    index = "    by_name = Index[str, int, str]('holds', lambda _, it: it, unique={})\n"
    unique = first.then(HOLDS + index.format(True))
    with pytest.raises(CommandError, match="several rows have this value"):
        unique.see("self.by_name.get('a')")
    assert unique.see("self.by_name.get('b'), len(self.by_name.find('a'))") == ("b", 2)
    assert first.then(HOLDS + index.format(False)).see("self.by_name.get('a')") == "a"


def test_a_rehearsal_reports_the_innermost_fields():
    source = """
from raft.objects import convert_rows
@dataclass
class Line:
    name: str
    count: int
@dataclass
class Order:
    lines: list[Line]
    first: Line | None
class App(Durable):
    orders: Table[int, Order]
"""
    first = Release(source).do("self.orders[1] = Order([Line('a', 1), Line('b', 2)], Line('a', 1))")
    changes = "{'lines': [it | {'count': 0} for it in row.lines], 'first': {'name': 'c'}}"
    second = first.then(migrating(source, f"convert_rows(self.orders, lambda row: {changes})"))
    second.migrate()
    assert second.changed_fields == [("orders.first.name", 1), ("orders.lines.count", 1)]


@pytest.mark.parametrize("cause", ["thread", "library"])
def test_a_change_of_a_helper_that_may_be_innocent_is_only_logged(cause, caplog, monkeypatch):
    report_once.cache_clear()
    source = HELPERS
    if cause == "library":
        monkeypatch.setitem(sys.modules, "lib", SimpleNamespace(__file__="/site-packages/lib.py"))
        source = HELPERS.replace("class Ids:\n", "class Ids:\n    __module__ = 'lib'\n")
    release = Release(source)
    release.machine.served.local.other_thread = lambda: "poller" * (cause == "thread")
    release.do("self.orders.ids.last += 1").do("self.orders.ids.last += 1")
    with pytest.raises(CommandFailed):
        release.do("self.orders.ids.last += 1; self.rows[9]")
    assert release.see("self.orders.ids.last") == 3
    assert ["App.orders.ids.last is not stored" in each for each in caplog.messages] == [True]


def test_a_former_key_is_a_member():
    source = (STATES % "Enum").replace("[int, Order]", "[tuple[State, int], int]")
    first = Release(source).do("self.orders.update({(it, 1): 0 for it in State})")
    body = "for at, _ in self.former('orders'): self.orders[at] = +(at[0] == State.PAID)"
    (second := first.then(migrating(source, body))).migrate()
    assert second.see("list(self.orders.values())") == [0, 0, 1]


def test_a_combination_of_flags_is_not_read_by_bits_that_have_moved():
    first = Release(STATES % "Flag").do("self.orders[1] = Order(State.NEW | State.OLD)")
    source = first.source.replace("    OLD = enum.auto()\n", "").replace(": State\n", ": str\n")
    body = "convert_rows(self.orders, lambda row: {'state': row.state.name})"
    (second := first.then(migrating(source, body))).migrate()
    assert second.see("self.orders[1].state") == "NEW|OLD"
