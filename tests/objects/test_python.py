"""A replicated class behaves like Python or is refused; under format 1 it behaves as it did."""

from __future__ import annotations

import decimal
import gc
import math
import sys
import types
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from decimal import Decimal
from unittest.mock import Mock, create_autospec
from zoneinfo import ZoneInfo

import pytest

from raft.errors import BadCommand, BadConfiguration, CommandError
from raft.interfaces import IStateMachine
from raft.objects import BlockingProxy
from raft.objects.frozen.values import BadValue, plain_of
from raft.testing import SimCluster
from tests.objects.loading import load
from tests.objects.shop import Direct

IMPORTS = """
import dataclasses, functools, math, raft
from datetime import *
from decimal import Decimal
from typing import ClassVar
from uuid import UUID
from zope.interface import implementer
"""


def node_of(source, format=2):
    instance = load(IMPORTS + source).App()
    return Direct(instance, IStateMachine(instance).compatible_schema if format == 1 else None)


def proxy_of(source, node):
    module = load(IMPORTS + source)
    return type("Remote", (BlockingProxy, module.App), {})(node), module


def storing(annotation, value, classes=""):
    return (
        f"{classes}\n@define\nclass App(Replicated):\n"
        f"    rows: Table[int, {annotation}] = Factory(Table)\n"
        f"    @command\n    def put(self) -> None: self.rows[1] = {value}\n"
    )


EVENTS = "@frozen\nclass Event:\n    by: str\n@frozen\nclass Paid(Event):\n    amount: int\n"
TAXED = (
    "@dataclasses.dataclass(frozen=True)\nclass Price:\n    cents: int\n"
    "    def __post_init__(self): object.__setattr__(self, 'cents', self.cents * 2)\n"
)


@pytest.mark.parametrize(
    ("source", "text"),
    [
        (storing("tuple[int, ...]", "{1}"), "App.rows: expected a sequence, got set.*sort it"),
        (storing("Event", "Paid('a', 1)", EVENTS), "a Paid would come back as a Event"),
        (storing("Price", "Price(1)", TAXED), "__post_init__ changes the value"),
        (storing("UUID", "'0' * 32"), "expected UUID, got str"),
        (storing("float", "2**53 + 1"), "expected float, got int"),
    ],
    ids=["set", "subclass", "hook", "str", "float"],
)
def test_a_value_that_would_come_back_changed_is_refused_from_the_switch_on(
    source, text, logged_texts
):
    node = node_of(source, format=1)
    node.write(["put"])
    node.machine.switch_schema(node.machine.schema)
    with pytest.raises(BadValue, match=text):
        node.write(["put"])
    assert any("App.rows" in each for each in logged_texts)


BANK = """
@define
class Base(Replicated):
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


def outcomes(node, *names):
    found = []
    for name in names:
        try:
            node.write([name])
            found.append(node.instance.money)
        except (TypeError, AttributeError) as error:
            found.append(type(error).__name__)
    return found


def test_inner_commands_super_and_del_change_their_outcomes_only_at_the_switch():
    node, names = node_of(BANK, format=1), ("try_to_pay", "add", "delete", "try_to_pay")
    assert outcomes(node, *names) == [101, "TypeError", "AttributeError", "AttributeError"]
    node.machine.switch_schema(node.machine.schema)
    assert outcomes(node, *names) == [201, 211, "AttributeError", 311]


DECORATED = """
class Doubled:
    def __init__(self, function):
        self.%s, self.name, self._owner = function, "doubled", "billing"
        functools.update_wrapper(self, function)
    def __call__(self, instance):
        self.__wrapped__(instance)
        instance.money *= 2
@define
class Base(Replicated):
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
def test_a_wrapper_that_never_runs_gets_a_warning_and_keeps_its_result_from_0_1(add):
    with pytest.warns(RuntimeWarning, match=r"\.add directly, and never runs") as warned:
        node = node_of(DECORATED % ("function", f"{add}\n    alias = add"))
    assert ["methods.py" in each.filename for each in warned] == [False]
    assert outcomes(node, "add", "alias") == [1, 2]


@pytest.mark.parametrize(("add", "money"), [(DOUBLED, 2), ("add = command(Base.add)", 1)])
def test_a_decorator_with_a_name_and_a_command_that_is_marked_again_work(add, money):
    assert outcomes(node_of(DECORATED % ("wrapped", add)), "add") == [money]


def test_a_second_name_equals_the_method_and_shares_its_attributes():
    kind = load(f"{IMPORTS}{BANK}    remove = delete\n").App
    kind.delete.fee = 5
    assert ({kind.delete: 1}[kind.remove], kind.remove.fee, kind.remove.name) == (1, 5, "remove")
    assert kind.remove != kind.add


def test_super_that_attrs_has_repaired_through_a_decorator_object_works_under_format_1():
    forwarder = (
        "class Forward:\n    def __init__(self, inner): self.inner = inner\n"
        "    def __getattr__(self, name): return getattr(self.inner, name)\n"
    )
    source = f"{forwarder}{BANK}    @Forward\n    def helper(self): return super().__repr__()\n"
    assert outcomes(node_of(source, format=1), "add") == [10]


def test_a_second_name_in_a_proxy_class_calls_the_method_that_it_stands_for():
    node, kind = node_of(BANK), load(IMPORTS + BANK).App
    proxy = type("Remote", (BlockingProxy, kind), {"pay": kind.add, "more": kind.add})(node)
    proxy.pay()
    proxy.more()
    assert node.instance.money == 20


def test_a_second_name_in_an_unrelated_class_calls_the_method_that_it_stands_for():
    node, kind = node_of(BANK), load(IMPORTS + BANK).App
    actions = type("Actions", (), {"pay": kind.add, "more": kind.add})
    proxy = type("Remote", (actions, BlockingProxy, kind), {})(node)
    proxy.pay()
    actions.more(proxy)
    assert node.instance.money == 20


def test_super_in_a_method_that_attrs_has_replaced_repairs_no_command_under_format_1():
    source = BANK.replace(
        "@define\nclass App(Base):\n",
        "@define(auto_detect=False)\nclass App(Base):\n"
        "    def __repr__(self): return super().__repr__()\n",
    )
    assert outcomes(node_of(source, format=1), "add") == ["TypeError"]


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
    kind = load(IMPORTS + BANK).App
    with SimCluster(kind) as cluster:
        wrapper = Mock(wraps=cluster)
        type("Remote", (BlockingProxy, kind), {})(wrapper).add()
    assert wrapper.write.call_count == 1


def test_a_node_warns_that_super_fails_until_the_switch(logged_texts):
    node_of(BANK)
    assert not logged_texts
    node_of(BANK, format=1)
    assert sum("App uses super()" in each for each in logged_texts) == 1


def test_a_node_warns_when_a_call_through_a_base_class_fails_before_the_switch(logged_texts):
    node = node_of(BANK.replace("super().add()", "Base.add(self)"), format=1)
    assert outcomes(node, "add", "add") == ["TypeError", "TypeError"]
    assert sum("Base.method(self)" in each for each in logged_texts) == 1


def test_super_that_attrs_has_repaired_works_under_format_1_too():
    source = f"{BANK}    def helper(self):\n        return super().__repr__()\n"
    assert outcomes(node_of(source, format=1), "add") == [10]


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("class App(Replicated):\n    def __init__(self): self._stock = {}", "_stock is no field"),
        ("@define\nclass App(Replicated):\n    stock = {}", "App.stock is no field"),
        (
            "@implementer(raft.ITimedStateMachine)\n@define\nclass App(Replicated): ...",
            "declares ITimedStateMachine",
        ),
        (
            storing(
                "Row", "", "@frozen\nclass Row:\n    a: int = Factory(id, takes_self=True)"
            ).replace("= \n", "= 0\n"),
            "App.rows: .*default that takes self",
        ),
        (
            "@define\nclass App(Replicated):\n    a: Table[Literal[1, 'a'], int] = Factory(Table)",
            "App.a: ",
        ),
    ],
    ids=["init", "class attribute", "ticks", "takes self", "mixed keys"],
)
def test_a_class_that_would_lose_state_is_refused_at_the_start(source, text):
    with pytest.raises(BadConfiguration, match=text):
        node_of(source)


def test_a_cached_property_follows_the_state():
    node = node_of(
        "@define\nclass App(Replicated):\n    a: int = 0\n"
        "    @functools.cached_property\n    def double(self) -> int: return 2 * self.a\n"
        "    @command\n    def add(self) -> None: self.a += 1\n"
    )
    assert [node.write(["add"]) or node.instance.double for _ in "ab"] == [2, 4]


def test_a_command_may_assign_only_fields_and_private_attributes():
    node = node_of(
        "@define(slots=False)\nclass App(Replicated):\n    a: int = 0\n"
        "    @functools.cached_property\n    def double(self): return 2 * self.a\n"
        "    @command\n    def set(self, name: str) -> int:\n"
        "        self.a += 1\n        setattr(self, name, 1)\n        return self.double\n"
    )
    assert [node.write(["set", {"name": "_local"}]) for _ in "ab"] == [2, 4]
    with pytest.raises(BadValue, match=r"App\.total is no field"):
        node.write(["set", {"name": "total"}])
    assert vars(node.instance) == {"a": 2, "_local": 1}


LAZY = """
class lazy:
    def __init__(self, function):
        self.function = function
    def __get__(self, instance, owner):
        if instance is None:
            return self
        vars(instance)[self.function.__name__] = value = self.function(instance)
        return value
class cached_property(lazy):
    def __get__(self, instance, owner):
        if instance is None:
            return self
        name = self.function.__name__
        return vars(instance)[name] if name in vars(instance) else super().__get__(instance, owner)
    def __delete__(self, instance):
        del vars(instance)[self.function.__name__]
class Mixin:
    factor = None
    @%s
    def double(self): return 2 * self.a
    def scaled(self):
        if self.factor is None:
            self.factor = 3
        return self.factor * self.a
@define
class App(Mixin, Replicated):
    a: int = 0
    @command
    def add(self) -> int:
        self.a += 1
        return self.double
    @command
    def scale(self) -> int: return self.scaled()
    @query
    def both(self) -> int: return self.double + self.scaled()
"""


def test_the_cached_property_of_another_library_follows_the_state():
    node = node_of(LAZY % "cached_property")
    assert [node.write(["add"]), node.read(["both"]), node.write(["add"])] == [2, 5, 4]


def test_another_descriptor_keeps_its_value_in_the_instance():
    node = node_of(LAZY % "lazy")
    assert [node.write(["add"]), node.write(["add"])] == [2, 2]


@pytest.mark.parametrize("earlier", [None, "both", "scale"])
def test_an_attribute_that_an_earlier_call_has_assigned_does_not_change_an_outcome(earlier):
    node = node_of(LAZY % "cached_property", format=1)
    node.instance.callback = print
    if earlier is not None:
        (node.read if earlier == "both" else node.write)([earlier])
    node.machine.switch_schema(node.machine.schema)
    with pytest.raises(BadValue, match=r"App\.factor is no field"):
        node.write(["scale"])
    assert vars(node.instance) == {"callback": print}


@pytest.mark.parametrize("slots", [False, True])
def test_a_field_overrides_a_cached_property(slots):
    node = node_of(
        "class Limits:\n    @functools.cached_property\n    def size(self): return 1\n"
        f"@define(slots={slots})\nclass App(Limits, Replicated):\n    size: int = 1\n"
        "    @command\n    def grow(self) -> None: self.size += 1\n"
    )
    assert [node.write(["grow"]) or node.instance.size for _ in "ab"] == [2, 3]


@pytest.mark.parametrize("decorator", ["", "@define\n"])
def test_clearing_a_cache_runs_no_deleter_of_a_property_that_overrides_it(decorator):
    node = node_of(
        f"{decorator}class Base(Replicated):\n"
        "    @functools.cached_property\n    def size(self): return self.count\n"
        "@define\nclass App(Base):\n    count: int = 0\n"
        "    @property\n    def size(self): return self.count\n"
        "    @size.deleter\n    def size(self): self.count = 0\n"
        "    @command\n    def grow(self) -> None: self.count += 1\n"
    )
    assert [node.write(["grow"]) or node.instance.count for _ in "ab"] == [1, 2]


def test_a_cached_property_that_only_super_reaches_follows_the_state():
    node = node_of(
        "class Base:\n    @functools.cached_property\n    def size(self): return self.count\n"
        "@define\nclass App(Base, Replicated):\n    count: int = 0\n"
        "    @property\n    def size(self): return 10 * super().size\n"
        "    @command\n    def grow(self) -> int:\n"
        "        self.count += 1\n        return self.size\n"
    )
    assert [node.write(["grow"]) for _ in "ab"] == [10, 20]


@pytest.mark.parametrize(
    "head",
    [
        (
            "class cached_property(property):\n    def __get__(self, it, owner):\n"
            "        return self if it is None else vars(it).setdefault('size', self.fget(it))\n"
            "class Base(Replicated): ...\n"
        ),
        "from functools import cached_property\nclass Base(Replicated): __slots__ = ('size',)\n",
    ],
    ids=["no deleter", "inherited slot"],
)
def test_a_cache_is_cleared_wherever_it_keeps_its_value(head):
    node = node_of(
        f"{head}@define\nclass App(Base):\n    count: int = 0\n"
        "    @cached_property\n    def size(self): return self.count\n"
        "    @command\n    def grow(self) -> int:\n"
        "        self.count += 1\n        return self.size\n"
    )
    assert [node.write(["grow"]) for _ in "ab"] == [1, 2]


def test_a_second_name_of_a_field_is_no_cache():
    node = node_of(
        "@define\nclass App(Replicated):\n    count: int = 0\n"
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
        "@define(slots=False)\nclass App(Replicated):\n    a: int = 1\n"
        "    double = cached_property(lambda self: 2 * self.a)\n"
        "    @command\n    def get(self) -> int: return self.double\n"
    )
    assert node.write(["get"]) == 2


def test_a_class_may_delegate_unknown_attributes_to_a_field():
    node = node_of(
        "@dataclasses.dataclass(frozen=True)\nclass Settings:\n    rate: int = 3\n"
        "@define\nclass App(Replicated):\n    settings: Settings = Settings()\n"
        "    def __getattr__(self, name): return getattr(self.settings, name)\n"
        "    @command\n    def get(self) -> int: return self.rate\n"
    )
    assert node.write(["get"]) == 3


def test_a_proxy_raises_the_refusal_that_is_nested_in_its_own_class():
    source = (
        "@define\nclass App(Replicated):\n    a: int = 0\n    class Absent(Refusal): ...\n"
        "    @command\n    def get(self) -> None: raise self.Absent()\n"
        "class Other:\n    class Absent(Refusal): ...\n"
    )
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.App.Absent):
        proxy.get()


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the type statement")
def test_aliases_of_tables_and_keys_are_looked_through():
    source = "type Rows[V] = Table[Key, V]\n@define\nclass App(Replicated):\n"
    source += "    rows: Rows[int] = Factory(Table)\n"
    assert node_of(f"type Key = str\n{source}").machine.plan.fields[0].is_table
    with pytest.raises(BadConfiguration, match="StrEnum"):
        node_of(f"class Colour(enum.Enum):\n    RED = 1\ntype Key = Colour\n{source}")


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the type statement")
def test_an_alias_that_contains_itself_is_refused():
    source = "type Json = dict[str, Json] | str\n@define\nclass App(Replicated):\n"
    source += "    @command\n    def send(self, body: Json) -> None: ...\n"
    with pytest.raises(BadConfiguration, match=r"body: .*contains itself"):
        node_of(source)


def test_a_default_may_have_an_attribute_named_factory():
    node = node_of(
        "@frozen\nclass Site:\n    factory: str = 'Berlin'\n"
        "@define\nclass App(Replicated):\n    site: Site = Site()\n"
    )
    assert node.instance.site.factory == "Berlin"


def test_a_key_that_cannot_be_compared_has_no_row_and_is_no_bound():
    node = node_of(
        "@define\nclass App(Replicated):\n"
        "    rows: Table[tuple[datetime, float], int] = Factory(Table)\n"
        "    @command\n    def put(self, at: datetime) -> None: self.rows[at, 1] = 5\n"
    )
    node.write(["put", {"at": "2026-10-25T01:00:00Z"}])
    rows, at = node.instance.rows, datetime(2026, 10, 25, 1, tzinfo=UTC)
    assert rows[at.astimezone(ZoneInfo("Europe/Berlin")), Decimal(1)] == 5
    assert [key in rows for key in ((at, math.nan), (at, None), "a", (at,))] == [False] * 4
    assert len(list(rows.range((at,), (at, math.inf)))) == 1
    with pytest.raises(BadValue, match="NaN has no place"):
        list(rows.range((at, math.nan)))


CALLS = """
@frozen
class Rule:
    most: float | None = math.inf
@define
class App(Replicated):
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


def test_a_proxy_refuses_an_argument_that_would_arrive_changed():
    source = f"{EVENTS}{TAXED}@define\nclass App(Replicated):\n    @command\n"
    source += "    def put(self, a: Event | None = None, b: tuple[Price, ...] = ()) -> None: ...\n"
    proxy, module = proxy_of(source, node_of(source))
    for named in ({"a": module.Paid("a", 1)}, {"b": (module.Price(1),)}, {"a": set()}):
        with pytest.raises(BadCommand, match=f"put\\(\\): {next(iter(named))}: "):
            proxy.put(**named)
    proxy.put({"by": "a"})


@pytest.mark.parametrize("format", [1, 2])
def test_a_refusal_has_the_attributes_that_its_init_makes(format):
    source = """
class Short(Refusal):
    def __init__(self, missing: str):
        super().__init__(missing)
        self.missing, self.wait = Decimal(missing), math.inf
class Taken(Refusal):
    def __init__(self, seats):
        super().__init__(f"{seats} are taken")
        self.seats, self.headers = seats, {"Retry-After": "60"}
@define
class App(Replicated):
    @command
    def take(self, short: bool) -> None:
        raise Short("1.50") if short else Taken(["A1"])
"""
    proxy, module = proxy_of(source, node_of(source, format))
    with pytest.raises(module.Short) as short:
        proxy.take(True)
    with pytest.raises(module.Taken) as taken:
        proxy.take(False)
    assert vars(short.value) == {"missing": Decimal("1.50"), "wait": math.inf}
    assert taken.value.args == ("['A1'] are taken",)
    assert vars(taken.value) == {"headers": {"Retry-After": "60"}}


def test_a_new_field_whose_base_has_an_equal_default_is_not_sent():
    source = """
class Discounted:
    discount = Decimal(0)
@frozen(slots=False)
class Order(Discounted):
    name: str
    %s
@define
class App(Replicated):
    @command
    def place(self, order: Order) -> str: return order.name
"""
    proxy, module = proxy_of(source % "discount: Decimal = Decimal(0)", node_of(source % ""))
    assert proxy.place(module.Order("tea")) == "tea"


@pytest.mark.parametrize(
    ("parameters", "given", "value"),
    [
        ("code", "'busy'", "(503,) if code == 'busy' else (400,)"),
        ("code", "'busy'", "[code in ('busy', 'timeout')]"),
        ("code, owed=Decimal(0)", "'busy', Decimal(5)", "owed"),
        ("code, **more", "'busy', owed=5", "more"),
    ],
)
def test_a_refusal_has_no_invented_attribute(parameters, given, value):
    source = f"""
class Failed(Refusal):
    def __init__(self, {parameters}):
        super().__init__(f"failed: {{code}}")
        self.value = {value}
@define
class App(Replicated):
    @command
    def pay(self) -> None: raise Failed({given})
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.Failed) as failed:
        proxy.pay()
    assert (failed.value.args, vars(failed.value)) == (("failed: busy",), {})


@pytest.mark.parametrize("other", ["", "Other = type('NotFound', (Refusal,), {})"])
def test_another_refusal_of_the_same_name_does_not_change_an_outcome(other):
    source = """
@define
class NotFound(Refusal):
    key: str
%s
@define
class App(Replicated):
    @command
    def cancel(self) -> None: raise NotFound(7)
"""
    node = node_of(source % other)
    node.machine.switch_schema(node_of(source % "").machine.schema)
    with pytest.raises(BadValue):
        node.write(["cancel"])


@pytest.mark.parametrize(
    ("field", "hint"),
    [
        ("int = dataclasses.field(init=False)", "Draft"),
        ("str = dataclasses.field(default_factory=lambda: open('').read())", "Draft"),
        ("int = 0", "'the new draft'"),
    ],
)
def test_an_attribute_that_cannot_be_sent_does_not_change_an_outcome(field, hint):
    source = f"""
@dataclasses.dataclass
class Draft:
    number: {field}
class Duplicate(Refusal):
    def __init__(self, draft: {hint}):
        super().__init__("duplicate")
        self.draft = draft
@define
class App(Replicated):
    @command
    def add(self) -> None: raise Duplicate(object.__new__(Draft))
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.Duplicate):
        proxy.add()


def test_a_list_of_a_base_class_does_not_replace_an_equal_default():
    source = """
class Tagged:
    tags = []
@dataclasses.dataclass
class Order(Tagged):
    tags: list[str] = dataclasses.field(default_factory=list)
@define
class App(Replicated):
    @command
    def place(self, order: Order) -> bool: return order.tags is Tagged.tags
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.place(module.Order()) is False


def test_a_refusal_may_have_its_own_new_and_repr():
    source = """
class Taken(Refusal):
    def __new__(cls, seat): return super().__new__(cls, seat)
    def __repr__(self): return f"<Taken {self}>"
@define
class App(Replicated):
    @command
    def take(self) -> None: raise Taken("A1")
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.Taken) as taken:
        proxy.take()
    assert (taken.value.args, str(taken.value)) == (("A1",), "<Taken ...>")


@pytest.mark.parametrize(
    ("kind", "keys"),
    [
        ("datetime", "(datetime(2026, 3, 29, hour, tzinfo=BERLIN) for hour in (2, 3))"),
        ("tuple[datetime]", "((datetime(2026, 3, 29, hour, tzinfo=BERLIN),) for hour in (2, 3))"),
        ("Plan", "(Plan.PRO, 'pro')"),
        ("UUID", "(UUID(int=1), str(UUID(int=1)))"),
    ],
)
def test_a_dict_whose_keys_would_merge_is_refused(kind, keys):
    source = f"""
from zoneinfo import ZoneInfo
BERLIN = ZoneInfo("Europe/Berlin")
class Plan(enum.Enum):
    PRO = "pro"
BOTH = dict.fromkeys({keys}, 1)
@define
class App(Replicated):
    @command
    def count(self, given: dict[{kind}, int]) -> int: return len(given)
    @command
    def both(self) -> dict[{kind}, int]: return BOTH
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.count(dict([next(iter(module.BOTH.items()))])) == 1
    with pytest.raises(BadCommand, match="two keys of a dict"):
        proxy.count(module.BOTH)
    with pytest.raises(BadValue, match="two keys of a dict"):
        proxy.both()


def test_dates_of_one_instant_are_different_keys_as_strings():
    source = """
from zoneinfo import ZoneInfo
BERLIN = ZoneInfo("Europe/Berlin")
@define
class App(Replicated):
    @query
    def hours(self) -> dict[str, int]:
        return {datetime(2026, 3, 29, hour, tzinfo=BERLIN): hour for hour in (2, 3)}
"""
    assert list(proxy_of(source, node_of(source))[0].hours().values()) == [2, 3]


def test_a_refusal_keeps_a_decimal_beside_a_float():
    source = """
@define
class Short(Refusal):
    missing: Decimal | float
@define
class App(Replicated):
    @command
    def take(self) -> None:
        raise Short(Decimal("0.10"))
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.Short) as short:
        proxy.take()
    assert repr(short.value.missing) == "Decimal('0.10')"


@pytest.mark.parametrize("kind", ["datetime", "tuple[int, datetime]"])
@pytest.mark.parametrize("decorator", ["command", "query"])
def test_a_key_keeps_a_date_whose_offset_has_seconds(kind, decorator):
    source = f"""
from zoneinfo import ZoneInfo
AT = datetime(1900, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))
KEY = {"AT" if kind == "datetime" else "NamedTuple('Key', [('n', int), ('at', datetime)])(1, AT)"}
@define
class App(Replicated):
    @{decorator}
    def find(self, readings: dict[{kind}, int]) -> dict[{kind}, int]:
        return {{KEY: readings.get(KEY, 0)}}
"""
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.find({module.KEY: 7}) == {module.KEY: 7}


def test_a_refusal_keeps_its_attributes_and_infinite_fields():
    source = """
class TooFew(Refusal):
    def __init__(self, item: str, price: Decimal):
        super().__init__(f"no {item}")
        self.item, self.price, self.lock = item, price, object()
@define
class TooMuch(Refusal):
    most: float
@define
class App(Replicated):
    @command
    def take(self, few: bool) -> None:
        raise TooFew("tea", Decimal("1.50")) if few else TooMuch(math.inf)
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.TooFew) as few:
        proxy.take(True)
    with pytest.raises(module.TooMuch) as much:
        proxy.take(False)
    assert (few.value.args, much.value.most) == (("no tea",), math.inf)
    assert vars(few.value) == {"item": "tea", "price": Decimal("1.50")}
    with pytest.raises(CommandError) as former:
        node_of(source, format=1).write(["take", {"few": True}])
    assert former.value.detail == '{"args":["no tea"]}'


def test_a_command_that_is_overridden_without_its_decorator_is_named():
    source = BANK.replace(
        "    @command\n    def add(self) -> None:\n        super",
        "    def add(self):\n        super",
    )
    with pytest.raises(BadConfiguration, match=r"App\.add overrides.*@command"):
        proxy_of(source, node_of(source))[0].add()


ROLES = storing("Role", "Role.A", "class Role(enum.Enum):\n    A = 1\n    B = 2\n")


@pytest.mark.parametrize(
    ("members", "text"),
    [
        ("A = 1; N = 2; B = 3", "the member B had the value 2, and has 3"),
        ("A = 1; N = 2", "the member B is gone.*alias"),
        ("A = 1; N = 2; B = 2", None),
        ("N = 3; B = 2; A = 1", None),
    ],
)
def test_stored_enum_members_keep_their_meaning(members, text):
    check = node_of(ROLES.replace("A = 1\n    B = 2", members)).machine.check_schema
    if text is None:
        check(node_of(ROLES).machine.schema)
    else:
        with pytest.raises(BadConfiguration, match=text):
            check(node_of(ROLES).machine.schema)


def test_infinite_defaults_are_told_apart():
    with pytest.raises(BadConfiguration, match="had the default"):
        node_of(CALLS.replace("math.inf", "None")).machine.check_schema(
            node_of(CALLS).machine.schema
        )


def effects_of(source, format):
    node, found = node_of(source, format), []
    node.machine.record_effects = lambda _, content, __: found.append(content)
    node.write(["put"])
    return found


@pytest.mark.parametrize("format", [1, 2])
def test_effects_do_not_depend_on_the_order_of_fields_or_of_writes(format):
    row = "@frozen(kw_only=True)\nclass Row:\n    a: int\n    b: str\n"
    first = storing("Row", "self.rows[2] = Row(a=1, b='x')", row)
    second = first.replace("a: int\n    b: str", "b: str\n    a: int")
    second = second.replace("rows[1] = self.rows[2]", "rows[2] = self.rows[1]")
    assert effects_of(first, format) == effects_of(second, format) != []
    assert effects_of(first, format) != effects_of(first.replace("a=1", "a=2"), format)


def test_a_restore_shows_the_former_rows_until_it_has_all_new_ones():
    node = node_of(storing("int", "0; self.rows.update((n, n) for n in range(1000))"))
    node.write(["put"])
    rows = iter(node.instance.rows)
    next(rows)
    steps = node.machine.restoring(iter([node.snapshot()]))
    counts = [len(node.instance.rows) for _ in steps]
    assert (set(counts), len(counts) > 10) == ({1000}, True)
    with pytest.raises(RuntimeError, match="replaced by a restore"):
        next(rows)


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize(
    ("annotation", "value"),
    [("str", "UUID(int=1)"), ("date", "'2030-01-02'"), ("enum.Enum('E', {'A': 'a'})", "'a'")],
)
def test_a_value_with_the_plain_form_of_its_annotation_is_stored(annotation, value, format):
    node = node_of(f"import enum\nKind = {annotation}\n" + storing("Kind", value), format)
    node.write(["put"])
    assert len(node.instance.rows) == 1


NESTED = """
@dataclasses.dataclass(frozen=True)
class No(Refusal):
    why: str
@define
class Base(Replicated):
    limits: ClassVar[dict] = {}
    n: int = 0
    ends: Table[datetime, int] = Factory(Table)
    @command
    def add(self) -> int:
        self.n += 1
        return self.n
@define
class App(Base):
    @functools.cached_property
    def double(self) -> int: return super().__sizeof__() and 2 * self.n
    @command
    def add(self) -> int: return super().add()
    @command
    def by_class(self) -> int: return Base.add(self)
    @command
    def refuse(self) -> None:
        self.n = 100
        raise No(str(self.double))
    @command
    def catch(self) -> int:
        try: self.refuse()
        except No: return self.double
    @command
    def never(self) -> int:
        self.ends[datetime.max.replace(tzinfo=timezone(timedelta(hours=-5)))] = 1
        return len(self.ends)
"""


def test_frozen_refusals_cached_properties_and_extreme_keys_work_in_both_formats():
    old, new = node_of(NESTED, 1), node_of(NESTED, 2)
    assert [old.write([name]) for name in ("add", "never", "catch")] == [1, 1, 200]
    assert outcomes(old, "by_class") == ["TypeError"]
    assert [new.write([name]) for name in ("add", "never", "by_class", "catch")] == [1, 1, 2, 4]


ROUNDED = (
    "@dataclasses.dataclass(frozen=True)\nclass Price:\n    net: Decimal\n"
    "    gross: Decimal = Decimal()\n"
    "    spread: float = math.inf - math.inf\n    def __post_init__(self):\n"
    "        object.__setattr__(self, 'gross', (self.net / 10).quantize(Decimal('.01')))\n"
)


def restarted(node, source):
    machine = IStateMachine(load(IMPORTS + source).App())
    machine.restore(iter([node.snapshot()]))
    machine.check_start(machine.active_schema)
    return machine


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize("row", ["Price(Decimal('1.25'))", "Price(1)"], ids=["rounded", "doubled"])
def test_unchanged_code_starts_on_its_own_snapshot(row, format):
    source = storing("Price", row, ROUNDED if "Decimal" in row else TAXED)
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        node = node_of(source, 1 if "Decimal" not in row else format)
        node.write(["put"])
        node.machine.switch_schema(node.machine.schema)
        assert b"".join(restarted(node, source).snapshot()) == node.snapshot()
    assert bool(node.machine._tolerated) == ("Decimal" not in row)


def test_the_order_of_a_set_is_no_effect_under_format_1():
    first, second = (storing("tuple[int, ...]", each) for each in ("(1, 2)", "(2, 1)"))
    assert effects_of(first, 1) == effects_of(second, 1)
    assert effects_of(first, 2) != effects_of(second, 2)


def test_a_query_shows_a_value_that_format_1_has_stored():
    source = storing("Price", "Price(1)", TAXED)
    node = node_of(source + "    @query\n    def get(self) -> Price: return self.rows[1]\n", 1)
    node.write(["put"])
    node.machine.switch_schema(node.machine.schema)
    assert node.machine.query(["get"]) == {"cents": 4}


def test_a_proxy_sorts_a_set():
    source = "@define\nclass App(Replicated):\n    @query\n"
    source += "    def echo(self, names: list[str]) -> list[str]: return names\n"
    assert proxy_of(source, node_of(source))[0].echo({"b", "c", "a"}) == ["a", "b", "c"]


def test_the_switch_removes_the_fields_that_a_subclass_has_left_in_a_row():
    old = node_of(storing("tuple[Event, ...]", "(Paid('a', 1),)", EVENTS), format=1)
    old.write(["put"])
    wider = "@frozen\nclass Event:\n    by: str\n    amount: int = 0\n"
    source = storing("tuple[Event, ...]", "()", wider)
    source += "    @query\n    def get(self) -> Event: return self.rows[1][0]\n"
    machine = restarted(old, source)
    assert machine.query(["get"]) == {"by": "a", "amount": 0}
    machine.switch_schema(machine.schema)
    assert machine.query(["get"]) == {"by": "a", "amount": 0}


BALANCED = """
import decimal
@frozen
class Sum:
    part: Decimal
    total: Decimal
    def __attrs_post_init__(self):
        if self.part + 1 != self.total: raise ValueError
@define
class App(Replicated):
    rows: Table[int, Sum] = Factory(Table)
    last: Sum | None = None
    @command
    def row(self) -> None:
        decimal.getcontext().prec = 60
        self.rows[1] = Sum(Decimal('1e40'), Decimal('1e40') + 1)
    @command
    def assign(self) -> None:
        decimal.getcontext().prec = 60
        self.last = Sum(Decimal('1e40'), Decimal('1e40') + 1)
    @query
    def total(self) -> Decimal: return self.last.total
"""


@pytest.mark.parametrize("name", ["row", "assign"])
def test_no_value_is_stored_that_only_the_commands_decimal_context_can_read(name):
    node = node_of(BALANCED)
    with pytest.raises(BadValue, match="a validator refuses it"):
        node.write([name])
    restarted(node, BALANCED)


def test_a_field_of_format_1_is_still_read_in_the_applications_decimal_context():
    with decimal.localcontext(prec=60):
        node = node_of(BALANCED, format=1)
        node.write(["assign"])
        node.machine.switch_schema(node.machine.schema)
        assert restarted(node, BALANCED).query(["total"]) == str(10**40 + 1)


MONTHLY = """
import decimal
@frozen
class Rate:
    yearly: Decimal
    monthly: Decimal = Decimal()
    def __attrs_post_init__(self): object.__setattr__(self, 'monthly', self.yearly / 12)
"""


@pytest.mark.parametrize("format", [1, 2])
def test_a_default_may_need_the_applications_decimal_context(format):
    source = MONTHLY + (
        "@define\nclass App(Replicated):\n    rate: Rate = Rate(Decimal(1))\n"
        "    rows: Table[int, Rate] = Factory(lambda: Table({0: Rate(Decimal(1))}))\n"
        "    @command\n    def put(self) -> None: self.rows[1] = Rate(Decimal(2))\n"
        "    @query\n    def get(self) -> str: return str(self.rate.monthly)\n"
    )
    with decimal.localcontext(prec=3):
        node = node_of(source, format)
        node.machine.switch_schema(node.machine.schema)
        node.write(["put"])
        assert restarted(node, source).query(["get"]) == node.read(["get"]) == "0.0833"
    # Under asyncio, a node's callbacks may run in the decimal context of another thread.
    node.machine.restore(iter([node.snapshot()]))
    assert node.read(["get"]) == "0.0833"


def test_a_hook_that_changes_the_decimal_context_does_not_affect_the_check_of_other_rows():
    source = MONTHLY + (
        "@frozen\nclass Loan:\n    rate: Rate\n"
        "    def __attrs_post_init__(self): decimal.getcontext().prec = 60\n"
    )
    source = storing("Loan", "self.rows[2] = Loan(Rate(Decimal(1)))", source)
    node = node_of(source)
    node.write(["put"])
    with decimal.localcontext(prec=3):
        assert b"".join(restarted(node, source).snapshot()) == node.snapshot()


def test_the_switch_runs_the_hook_of_a_field_as_a_restart_would():
    source = (
        "@dataclasses.dataclass(frozen=True)\nclass Rate:\n    yearly: Decimal\n"
        "    def __post_init__(self): object.__setattr__(self, 'monthly', self.yearly / 12)\n"
        "@define\nclass App(Replicated):\n    rate: Rate = Rate(Decimal(1))\n"
        "    @query\n    def get(self) -> str: return str(self.rate.monthly)\n"
    )
    with decimal.localcontext(prec=3):
        node = node_of(source, format=1)
        assert node.read(["get"]) == "0.0833"
        node.machine.switch_schema(node.machine.schema)
        assert restarted(node, source).query(["get"]) == node.read(["get"])


def test_a_row_that_only_the_applications_decimal_context_can_read_is_refused_at_the_start():
    row = "@frozen\nclass Big:\n    value: Decimal\n"
    hook = "    def __attrs_post_init__(self): self.value.quantize(Decimal('1e-18'))\n"
    node = node_of(storing("Big", "Big(Decimal(10**11))", row))
    node.write(["put"])
    with decimal.localcontext(prec=78), pytest.raises(BadConfiguration, match="stored in rows"):
        restarted(node, storing("Big", "None", row + hook))


@pytest.mark.parametrize("row", ["Rate", "Rate | None"])
def test_a_result_is_checked_like_a_row_whatever_context_the_command_has_set(row):
    node = node_of(
        f"{MONTHLY}@define\nclass App(Replicated):\n    rows: Table[int, {row}] = Factory(Table)\n"
        "    @command\n    def put(self, rate: Rate) -> Rate:\n"
        "        decimal.getcontext().prec = 50\n        self.rows[1] = rate\n        return rate\n"
    )
    assert node.write(["put", {"rate": {"yearly": "1"}}])["monthly"] == str(Decimal(1) / 12)


def test_a_result_may_need_the_decimal_context_of_its_command():
    source = (
        f"{BALANCED}    @command\n    def add(self) -> Sum:\n"
        "        decimal.getcontext().prec = 60\n"
        "        return Sum(Decimal('1e40'), Decimal('1e40') + 1)\n"
    )
    assert node_of(source).write(["add"])["total"] == str(10**40 + 1)


def test_an_empty_backup_that_a_validator_refused_in_an_old_log_stays_a_refusal():
    source = (
        "import attrs\n@frozen\nclass Price:\n    cents: int = attrs.field(validator=%s)\n"
        "@define\nclass App(Replicated):\n    last: Price = Price(%d)\n"
    )
    backup = IStateMachine(load(IMPORTS + source % ("None", 0)).App()).snapshot()
    strict = IStateMachine(load(IMPORTS + source % ("attrs.validators.ge(1)", 1)).App())
    chunks = list(backup)
    with pytest.raises(BadConfiguration, match="stored in last raises ValidationError"):
        list(strict.checking(iter(chunks)))
    with pytest.raises(ValueError, match="must be >= 1"):
        strict.restore(iter(chunks))


def test_threads_can_make_the_first_proxies_of_a_class_at_once():
    source = storing("int", "1") + "".join(
        f"    @command\n    def put{number}(self) -> None: ...\n" for number in range(20)
    )
    interval = sys.getswitchinterval()
    sys.setswitchinterval(1e-5)
    try:
        with ThreadPoolExecutor(8) as pool:
            for _ in range(20):
                remote = type("Remote", (BlockingProxy, load(source).App), {})
                proxies = pool.map(remote, [node_of(source)] * 8)
                assert [each.put() for each in list(proxies)] == [None] * 8
    finally:
        sys.setswitchinterval(interval)


def test_an_argument_may_be_of_a_subclass_that_adds_no_field():
    source = (
        f"{EVENTS}@frozen\nclass Seen(Event): ...\n@define\nclass App(Replicated):\n    @command\n"
    )
    source += "    def put(self, event: Event) -> str: return event.by\n"
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.put(module.Seen("a")) == "a"


@pytest.mark.parametrize("format", [1, 2])
def test_a_refusal_that_passes_on_its_arguments_gets_its_private_attributes(format):
    source = (
        "class Taken(Refusal):\n    def __init__(self, seat):\n"
        "        super().__init__(seat)\n        self._seat = seat\n"
        "@define\nclass App(Replicated):\n"
        "    @command\n    def book(self) -> None: raise Taken('A1')\n"
    )
    proxy, module = proxy_of(source, node_of(source, format))
    with pytest.raises(module.Taken) as caught:
        proxy.book()
    assert caught.value._seat == "A1"


def test_an_annotation_may_name_a_nested_class():
    kind = load(
        "@define\nclass App(Replicated):\n    class Plan(enum.StrEnum):\n        FREE = 'free'\n"
        "    @command\n    def choose(self, plan: Plan) -> str: return plan.name\n"
    ).App
    gc.collect()
    assert Direct(kind(), None).write(["choose", {"plan": "free"}]) == "FREE"


@pytest.mark.parametrize("base", ["Replicated", "Coordinated"])
def test_the_base_adds_no_attrs_field_and_keeps_the_hash_and_the_chain_of_inits(base):
    node = node_of(
        "import attrs\nclass Logged:\n    def __init__(self): self._log = ['made']\n"
        f"@define(eq=False)\nclass App({base}, Logged):\n    a: int = 0\n"
        "    def __attrs_pre_init__(self): super().__init__()\n"
        "    @functools.lru_cache\n    def names(self):\n"
        "        return [each.name for each in attrs.fields(type(self))]\n"
        "    @command\n    def reset(self) -> list[str]:\n"
        "        self.__init__()\n        return self._log + self.names()\n"
    )
    node.time = 0.0
    assert node.write(["reset"]) == ["made", "a"]


def test_the_second_name_of_a_command_has_the_attributes_that_a_decorator_has_set():
    kind = load(
        "def admin(method):\n    method.role = 'admin'\n    return method\n"
        "@define\nclass App(Replicated):\n"
        "    @admin\n    @command\n    def wipe(self) -> None: ...\n    reset = wipe\n"
    ).App
    assert [(each.name, each.role) for each in (kind.wipe, kind.reset)] == [
        ("wipe", "admin"),
        ("reset", "admin"),
    ]


def test_a_command_of_a_class_without_fields_may_assign_a_private_attribute():
    node = node_of(
        "class App(Replicated):\n    _calls = 0\n"
        "    @command\n    def call(self) -> None: self._calls += 1\n"
    )
    node.write(["call"])
    assert node.instance._calls == 1


@pytest.mark.parametrize("slots", [False, True])
def test_a_table_is_copied_deeply_under_format_1_beside_super(slots):
    source = f"""
import copy, functools, typing, msgspec

@define(slots={slots})
class Base(Replicated):
    rows: Table[int, tuple[int, ...]] = Factory(Table)
    limit: typing.Annotated[int, msgspec.Meta(ge=0)] = 10

    @functools.cached_property
    def size(self) -> int:
        return len(self.rows)

    @command
    def put(self) -> tuple[int, bool]:
        other = copy.deepcopy(self).rows
        other[1] = [1]
        return len(self.rows), other[1] == (1,)

@define(slots={slots})
class App(Base):
    @command
    def again(self) -> None:
        super().put()
"""
    assert node_of(source, format=1).write(["put"]) == [0, True]


@pytest.mark.parametrize("format", [1, 2])
def test_a_deep_copy_has_the_slots_of_a_table_and_its_own_random_numbers(format):
    source = """
import copy

class Bounded(Table):
    __slots__ = ("most",)
    def __init__(self):
        self.most = 10
        super().__init__()

@define(slots=False)
class App(Replicated):
    rows: Table[int, int] = Factory(Bounded)

    @command
    def attempt(self) -> tuple[int, bool]:
        other = copy.deepcopy(self)
        return other.rows.most, other.context.random.random() == self.context.random.random()
"""
    assert node_of(source, format=format).write(["attempt"]) == [10, True]


@pytest.mark.parametrize(
    ("above", "indent"),
    [
        ("", 0),
        ("    class Migrations:", 8),
        ("    @property\n    def size(self):\n        return len(self.new)", 8),
        ("class Remote(BlockingProxy, App):", 4),
        ("def main():", 4),
        ("class Other(Replicated, version=2):", None),
        ("class Mixin:", None),
        ("IStateMachine(App())\nclass Later(Replicated, version=2):", None),
    ],
)
def test_a_migration_that_is_indented_wrongly_is_refused(above, indent, tmp_path, monkeypatch):
    (path := tmp_path / "misplaced.py").write_text(f"""
from attrs import Factory, define
from raft import IStateMachine
from raft.objects import BlockingProxy, Replicated, Table, migration

@define
class App(Replicated, version=2, retired=["old"]):
    old: Table[int, int] = Factory(Table)
    new: Table[int, int] = Factory(Table)
{above}
{" " * (4 if indent is None else indent)}@migration(2)
{" " * (4 if indent is None else indent)}def move(self) -> None: self.new.update(self.old)
""")
    monkeypatch.setitem(sys.modules, "misplaced", module := types.ModuleType("misplaced"))
    module.__file__ = str(path)
    exec(path.read_text(), vars(module))
    if indent is None:
        assert IStateMachine(module.App()).plan.migrations == {}
        return
    with pytest.raises(BadConfiguration, match=r"move\(\) in line \d+ of misplaced would never"):
        IStateMachine(module.App())


@pytest.mark.skipif(sys.version_info < (3, 15), reason="frozendict is new in CPython 3.15")
def test_a_frozendict_cannot_hide_a_set():
    value = "frozendict(to={'Ada', 'Bob'})"
    with pytest.raises(BadValue, match="sort it"):
        plain_of(eval(value), "a job", 9)
    source = f"""
class App(Replicated):
    @command
    def put(self) -> dict[str, list[str]]: return {value}
"""
    with pytest.raises(BadValue, match="expected a dict"):
        node_of(source).write(["put"])


def test_a_flag_is_refused_by_that_name():
    classes = "import enum\nRights = enum.Flag('Rights', 'READ WRITE')"
    with pytest.raises(BadConfiguration, match="Rights is a Flag, which is not supported"):
        node_of(storing("Rights", "Rights.READ", classes))
