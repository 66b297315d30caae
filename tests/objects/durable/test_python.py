"""Ordinary Python keeps its meaning in a `Durable` class and in its proxies."""

import gc
import math
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from decimal import Decimal
from functools import partial
from itertools import count
from unittest.mock import Mock, create_autospec

import pytest

from raft.errors import BadCommand, BadConfiguration, CommandError, CommandFailed
from raft.objects import BlockingProxy
from raft.testing import InProcessCluster, SimCluster
from tests.objects.durable.bench import Bench
from tests.objects.durable.releases import HEAD
from tests.objects.loading import load


def module_from(source):
    return load(f"{HEAD}import functools, math\n{source}")


def node_of(source):
    return Bench(module_from(source).App)


def proxy_of(source, node):
    module = module_from(source)
    return type("Remote", (BlockingProxy, module.App), {})(node), module


BANK = """
@define
class Base(Durable):
    money: int = 0
    @command
    def pay(self) -> None:
        self.money += 1
        raise Refusal()
    @command
    def add(self) -> None:
        self.money += 10
@define
class App(Base):
    @command
    def add(self) -> None:
        super().add()
    @command
    def try_to_pay(self) -> None:
        self.money += 100
        try:
            self.pay()
        except Refusal:
            pass
    @command
    def delete(self) -> None:
        del self.money
"""


def totals(node, *names):
    return [node.write([name]) or node.instance.money for name in names]


def test_an_inner_command_is_undone_and_super_works_and_a_field_cannot_be_deleted():
    node = node_of(BANK)
    assert totals(node, "try_to_pay", "add") == [100, 110]
    with pytest.raises(CommandFailed, match="AttributeError"):
        node.write(["delete"])
    assert totals(node_of(BANK.replace("super().add()", "Base.add(self)")), "add") == [10]


DECORATED = """
class Doubled:
    def __init__(self, function):
        self.%s, self.name, self._owner = function, "doubled", "billing"
        functools.update_wrapper(self, function)
    def __call__(self, instance):
        self.__wrapped__(instance)
        instance.money *= 2
@define
class Base(Durable):
    money: int = 0
    @command
    def add(self) -> None: self.money += 1
@define
class App(Base):
    %s
"""


DOUBLED = "@command\n    @Doubled\n    def add(self) -> None: self.money += 1"


@pytest.mark.parametrize(
    "add",
    [DOUBLED, "@command\n    @functools.wraps(Base.add)\n    def add(self): self.money = 7"],
    ids=["object", "override"],
)
def test_a_wrapper_that_copies_attributes_runs(add):
    node = node_of(DECORATED % ("function", f"{add}\n    alias = add"))
    assert totals(node, "add", "alias") == ([2, 6] if add == DOUBLED else [7, 7])


@pytest.mark.parametrize(("add", "money"), [(DOUBLED, 2), ("add = command(Base.add)", 1)])
def test_a_decorator_with_a_name_and_a_command_that_is_marked_again_work(add, money):
    assert totals(node_of(DECORATED % ("wrapped", add)), "add") == [money]


def test_super_that_attrs_has_repaired_through_a_decorator_object_works():
    forwarder = (
        "class Forward:\n    def __init__(self, inner): self.inner = inner\n"
        "    def __getattr__(self, name): return getattr(self.inner, name)\n"
    )
    source = f"{forwarder}{BANK}    @Forward\n    def helper(self): return super().__repr__()\n"
    assert totals(node_of(source), "add") == [10]


def test_super_that_attrs_has_repaired_works():
    source = f"{BANK}    def helper(self):\n        return super().__repr__()\n"
    assert totals(node_of(source), "add") == [10]


def test_a_second_name_equals_the_method_and_shares_its_attributes():
    kind = module_from(f"{BANK}    remove = delete\n").App
    kind.delete.fee = 5
    assert ({kind.delete: 1}[kind.remove], kind.remove.fee, kind.remove.name) == (1, 5, "remove")
    assert kind.remove != kind.add


def test_the_second_name_of_a_command_has_the_attributes_that_a_decorator_has_set():
    kind = load(
        "def admin(method):\n    method.role = 'admin'\n    return method\n"
        "@define\nclass App(Durable):\n"
        "    @admin\n    @command\n    def wipe(self) -> None: ...\n    reset = wipe\n"
    ).App
    assert [(each.name, each.role) for each in (kind.wipe, kind.reset)] == [
        ("wipe", "admin"),
        ("reset", "admin"),
    ]


def test_a_second_name_in_a_proxy_class_calls_the_method_that_it_stands_for():
    node, kind = node_of(BANK), module_from(BANK).App
    proxy = type("Remote", (BlockingProxy, kind), {"pay": kind.add, "more": kind.add})(node)
    proxy.pay()
    proxy.more()
    assert node.instance.money == 20


def test_a_second_name_in_an_unrelated_class_calls_the_method_that_it_stands_for():
    node, kind = node_of(BANK), module_from(BANK).App
    actions = type("Actions", (), {"pay": kind.add, "more": kind.add})
    proxy = type("Remote", (actions, BlockingProxy, kind), {})(node)
    proxy.pay()
    actions.more(proxy)
    assert node.instance.money == 20


def test_a_command_that_is_overridden_without_its_decorator_is_named():
    source = BANK.replace(
        "    @command\n    def add(self) -> None:\n        super",
        "    def add(self):\n        super",
    )
    with pytest.raises(BadConfiguration, match=r"App\.add.*write @command"):
        proxy_of(source, node_of(source))[0].add()


def test_a_proxy_can_be_the_spec_of_a_mock():
    proxy, _ = proxy_of(BANK, node_of(BANK))
    mock = create_autospec(proxy)
    mock.add()
    assert mock.add.call_count == 1


def test_a_subclass_of_a_proxy_may_have_attributes_with_ordinary_names():
    node = node_of(BANK)
    proxy, _ = proxy_of(BANK, node)
    proxy._result = proxy._operation = proxy._finishing = "its own"
    proxy.add()
    assert node.instance.money == 10


def test_a_proxy_calls_the_wrapper_of_a_simulated_cluster():
    kind = module_from(BANK).App
    with SimCluster(kind) as cluster:
        wrapper = Mock(wraps=cluster)
        type("Remote", (BlockingProxy, kind), {})(wrapper).add()
    assert wrapper.write.call_count == 1


@pytest.mark.parametrize("slots", [False, True])
def test_a_field_overrides_a_cached_property(slots):
    node = node_of(
        "class Limits:\n    @functools.cached_property\n    def size(self): return 1\n"
        f"@define(slots={slots})\nclass App(Limits, Durable):\n    size: int = 1\n"
        "    @command\n    def grow(self) -> None: self.size += 1\n"
    )
    assert [node.write(["grow"]) or node.instance.size for _ in "ab"] == [2, 3]


@pytest.mark.parametrize("decorator", ["", "@define\n"])
def test_no_deleter_of_a_property_that_overrides_a_cached_one_runs(decorator):
    node = node_of(
        f"{decorator}class Base(Durable):\n"
        "    @functools.cached_property\n    def size(self): return self.count\n"
        "@define\nclass App(Base):\n    count: int = 0\n"
        "    @property\n    def size(self): return self.count\n"
        "    @size.deleter\n    def size(self): self.count = 0\n"
        "    @command\n    def grow(self) -> None: self.count += 1\n"
    )
    assert [node.write(["grow"]) or node.instance.count for _ in "ab"] == [1, 2]


def test_a_second_name_of_a_field_is_no_cache():
    node = node_of(
        "@define\nclass App(Durable):\n    count: int = 0\n"
        "    @functools.cached_property\n    def rate(self): return 3\n"
        "    @command\n    def add(self) -> None: self.count += self.rate\n"
        "App.total = App.count\n"
    )
    assert [node.write(["add"]) or node.instance.count for _ in "ab"] == [3, 6]


def test_a_cached_property_may_store_its_value_under_the_name_of_its_function():
    node = node_of(
        "class cached_property:\n    def __init__(self, func): self.func = func\n"
        "    def __get__(self, instance, owner):\n"
        "        if instance is None: return self\n"
        "        vars(instance)[self.func.__name__] = value = self.func(instance)\n"
        "        return value\n"
        "@define(slots=False)\nclass App(Durable):\n    a: int = 1\n"
        "    double = cached_property(lambda self: 2 * self.a)\n"
        "    @command\n    def get(self) -> int: return self.double\n"
    )
    assert node.write(["get"]) == 2


def test_a_class_may_delegate_unknown_attributes_to_a_field():
    node = node_of(
        "@dataclasses.dataclass(frozen=True)\nclass Settings:\n    rate: int = 3\n"
        "@define\nclass App(Durable):\n    settings: Settings = Settings()\n"
        "    def __getattr__(self, name): return getattr(self.settings, name)\n"
        "    @command\n    def get(self) -> int: return self.rate\n"
    )
    assert node.write(["get"]) == 3


def test_a_default_may_have_an_attribute_named_factory():
    node = node_of(
        "@frozen\nclass Site:\n    factory: str = 'Berlin'\n"
        "@define\nclass App(Durable):\n    site: Site = Site()\n"
    )
    assert node.instance.site.factory == "Berlin"


def test_an_annotation_may_name_a_nested_class():
    kind = load(
        "@define\nclass App(Durable):\n    class Plan(enum.StrEnum):\n        FREE = 'free'\n"
        "    @command\n    def choose(self, plan: Plan) -> str: return plan.name\n"
    ).App
    gc.collect()
    assert Bench(kind).write(["choose", {"plan": "free"}]) == "FREE"


CALLS = """
@frozen
class Rule:
    most: float | None = math.inf
@define
class App(Durable):
    @command
    def set(self, rule: Rule, most: float | None = math.inf) -> str:
        return repr((rule.most, most))
    @query
    def get(self, rule: Rule, most: float | None = math.inf) -> str:
        return repr((rule.most, most))
"""


@pytest.mark.parametrize("method", ["set", "get"])
@pytest.mark.parametrize(
    "nodes",
    [CALLS, CALLS.replace(" = math.inf", ""), CALLS.replace("math.inf)", "0.0)")],
    ids=["same", "no defaults", "another default"],
)
@pytest.mark.parametrize("given", [None, math.inf, -math.inf])
def test_a_method_gets_the_arguments_that_the_caller_gave(method, nodes, given):
    proxy, module = proxy_of(CALLS, node_of(nodes))
    assert getattr(proxy, method)(module.Rule(given), given) == repr((given, given))


def test_a_list_of_a_base_class_does_not_replace_an_equal_default():
    source = """
class Tagged:
    tags = []
@dataclasses.dataclass
class Order(Tagged):
    tags: list[str] = dataclasses.field(default_factory=list)
@define
class App(Durable):
    @command
    def place(self, order: Order) -> bool: return order.tags is Tagged.tags
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.place(module.Order()) is False


@pytest.mark.parametrize("kind", ["datetime", "tuple[int, datetime]"])
@pytest.mark.parametrize("decorator", ["command", "query"])
def test_a_key_keeps_a_date_whose_offset_has_seconds(kind, decorator):
    source = f"""
from zoneinfo import ZoneInfo
AT = datetime(1900, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))
KEY = {"AT" if kind == "datetime" else "NamedTuple('Key', [('n', int), ('at', datetime)])(1, AT)"}
@define
class App(Durable):
    @{decorator}
    def find(self, readings: dict[{kind}, int]) -> dict[{kind}, int]:
        return {{KEY: readings.get(KEY, 0)}}
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.find({module.KEY: 7}) == {module.KEY: 7}


def test_a_proxy_takes_a_dict_with_a_decimal_for_a_record_with_a_hook():
    source = (
        "@dataclasses.dataclass(frozen=True)\nclass Bill:\n    amount: Decimal\n"
        "    note: str = ''\n"
        "    def __post_init__(self): pass\n@define\nclass App(Durable):\n"
        "    @command\n    def send(self, bill: Bill) -> Decimal: return bill.amount\n"
    )
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.send({"amount": module.Decimal(1)}) == 1


def test_the_cached_property_of_another_library_lasts_for_one_call():
    node = node_of("""
class cached_property:
    def __init__(self, func): self.func = func
    def __get__(self, instance, owner):
        return self if instance is None else vars(instance).setdefault("size", self.func(instance))
class App(Durable):
    count: int = 0
    @cached_property
    def size(self): return self.count
    @command
    def grow(self) -> int:
        self.count += 1
        return self.size
""")
    assert [node.write(["grow"]) for _ in "ab"] == [1, 2]


def test_a_class_with_slots_may_have_a_second_base_class_with_fields():
    source = "@define\nclass Counting(Durable):\n    count: int = 0\n"
    source += "@define\nclass App(Counting, Durable):\n    @command\n"
    source += "    def later(self) -> None: self.start_timer('t', self.count, self.later)"
    (node := node_of(source)).write(["later"])
    assert node.machine.timer_counts() == (1, 0)


def test_the_base_adds_no_attrs_field_and_keeps_the_hash_and_the_chain_of_inits():
    node = node_of("""
import attrs
class Logged:
    def __init__(self): self._log = ("made",)
@define(eq=False)
class App(Durable, Logged):
    a: int = 0
    def __attrs_pre_init__(self): super().__init__()
    @functools.lru_cache
    def names(self): return [each.name for each in attrs.fields(type(self))]
    @command
    def show(self) -> list[str]: return [*self._log, *self.names()]
""")
    assert node.write(["show"]) == ["made", "a"]


def test_a_command_can_recurse_deeply():
    node = node_of("""
class App(Durable):
    @command
    def descend(self, levels: int) -> int:
        return self.descend(levels - 1) + 1 if levels else 0
""")
    assert node.proxy.descend(400) == 400


def test_a_converter_of_a_default_does_not_replace_an_argument():
    source = """
@frozen
class Line:
    price: Decimal = field(default="1", converter=Decimal)
class App(Durable):
    @command
    def triple(self, line: Line) -> Decimal: return line.price * 3
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.triple(module.Line(Decimal(1))) == 3


@pytest.mark.parametrize(
    ("kind", "keys"),
    [
        ("datetime", "(datetime(2026, 3, 29, hour, tzinfo=BERLIN) for hour in (2, 3))"),
        ("datetime", "('2024-01-01T01:00:00+01:00', '2024-01-01T00:00:00Z')"),
        ("Decimal", "('0.5', '0.50')"),
        ("tuple[int, Decimal]", "((1, '0.5'), (1, '0.50'))"),
        ("Plan", "(Plan.PRO, 'pro')"),
        ("UUID", "(UUID(int=1), str(UUID(int=1)))"),
    ],
)
def test_a_dict_whose_keys_would_merge_is_refused(kind, keys):
    source = f"""
class Plan(enum.Enum):
    PRO = "pro"
BOTH = dict.fromkeys({keys}, 1)
class App(Durable):
    @command
    def count(self, given: dict[{kind}, int]) -> int: return len(given)
    @command
    def both(self) -> dict[{kind}, int]: return BOTH
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.count(dict([next(iter(module.BOTH.items()))])) == 1
    with pytest.raises(BadCommand, match=r"count\(\): given"):
        proxy.count(module.BOTH)
    with pytest.raises(CommandError, match="the result of both"):
        proxy.both()


ROWS = """
class App(Durable):
    rows: Table[int, tuple[int, ...]]
    @command
    def fill(self) -> None: self.rows.update((key, ()) for key in range(1000))
    @command
    def sort(self) -> tuple[int, ...]:
        self.rows[0] = items = [2, 1]
        items.sort()
        return items
    @command
    def move(self, is_deep: bool) -> tuple[list[int], list[int]]:
        self.rows[1] = ()
        old = (copy.deepcopy if is_deep else copy.copy)(self.rows)
        self.rows.clear()
        old[2] = ()
        return list(old), list(self.rows)
"""


def test_a_result_that_was_stored_and_then_changed_is_returned_as_changed():
    assert node_of(ROWS).proxy.sort() == (1, 2)


@pytest.mark.parametrize("is_deep", [False, True])
def test_a_copy_of_a_table_is_no_part_of_the_state(is_deep):
    assert node_of(ROWS).proxy.move(is_deep) == ([1, 2], [])


def test_a_restore_shows_the_former_rows_until_it_has_all_new_ones():
    (node := node_of(ROWS)).proxy.fill()
    next(rows := iter(node.instance.rows))
    counts = [len(node.instance.rows) for _ in node.machine.restoring(iter([node.state()]))]
    assert (set(counts), len(counts) > 10) == ({1000}, True)
    with pytest.raises(RuntimeError, match="replaced by a restore"):
        next(rows)


def test_threads_can_make_the_first_proxies_of_a_class_at_once(request):
    source = ROWS + "".join(f"    @command\n    def put{n}(self) -> None: ...\n" for n in range(20))
    node = node_of(source)
    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(1e-5)
    with ThreadPoolExecutor(8) as pool:
        for _ in range(10):
            remote = type("Remote", (BlockingProxy, module_from(source).App), {})
            assert [each.put19() for each in list(pool.map(remote, [node] * 8))] == [None] * 8


def test_another_thread_may_add_members_while_the_first_proxy_of_a_class_is_made(request):
    """Each thread adds a member for each field. The trace function does so at every line."""
    node, numbers = node_of(ROWS), count()
    remote = type("Remote", (BlockingProxy, module_from(ROWS).App), {})

    def add_member(frame, event, argument):
        if (number := next(numbers)) < 2000:
            setattr(remote, f"added{number}", None)
        return add_member

    request.addfinalizer(partial(sys.settrace, sys.gettrace()))
    sys.settrace(add_member)
    made = remote(node)
    sys.settrace(None)
    assert made.added0 is None


def test_dates_are_stored_and_sent_while_a_test_has_replaced_their_class(monkeypatch):
    source = """
@define
class Late(Refusal):
    since: datetime
class App(Durable):
    last: datetime | None = None
    @command
    def put(self) -> None: self.last = datetime(2030, 1, 1)
    @command
    def pay(self) -> None: raise Late(self.last)
"""
    node = node_of(source)
    with monkeypatch.context() as patch:
        patch.setattr("datetime.datetime", type("FakeDatetime", (datetime,), {}))
        node.write(["put"])
        with pytest.raises(CommandError, match="2030"):
            node.write(["pay"])


def test_a_cluster_in_the_process_asks_for_the_class():
    with pytest.raises(TypeError, match="give the class"):
        InProcessCluster(module_from(ROWS).App())


SIZED = "class Base:\n    @cached_property\n    def size(self): return self.count\n"
LIKE_WERKZEUG = """
class cached_property(property):
    def __get__(self, it, owner):
        return self if it is None else vars(it).setdefault("size", self.fget(it))
"""


@pytest.mark.parametrize(
    ("head", "override"),
    [
        (LIKE_WERKZEUG, ""),
        ("", "    @property\n    def size(self): return super().size\n"),
        ("", "    @cached_property\n    def size(self): return super().size\n"),
    ],
    ids=["subclass of property", "property with super", "cached property with super"],
)
def test_no_cached_property_outlasts_its_call(head, override):
    node = node_of(
        f"{head}{SIZED}class App(Base, Durable):\n    count: int = 0\n{override}"
        "    @command\n    def grow(self) -> int:\n"
        "        self.count += 1\n        return self.size\n"
    )
    assert [node.write(["grow"]) for _ in "ab"] == [1, 2]
