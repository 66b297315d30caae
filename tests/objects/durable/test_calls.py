"""Calls between releases: records as arguments, refusals, and JSON."""

import json
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

from raft.errors import BadCommand, CommandError
from raft.objects import BlockingProxy
from tests.objects.durable.releases import Release, module_of, refusal, with_keywords

APP = """
class App(Durable):
    @command
    def echo(self, order: Order) -> Order:
        SEEN.append(order)
        return order
"""
OLD = "@dataclass\nclass Order:\n    item: str\n    days: int = 30\n"


def proxy_of(source, release):
    module = module_of(source)
    return module, type("Remote", (BlockingProxy, module.App), {})(release)


def test_an_older_node_ignores_a_newer_field_only_at_its_default():
    module, proxy = proxy_of(f"{OLD}    gift: bool = False{APP}", Release(OLD + APP))
    assert proxy.echo(module.Order("tea")) == module.Order("tea")
    with pytest.raises(CommandError, match=r"echo\(\): order: Order has no field gift"):
        proxy.echo(module.Order("tea", gift=True))


def test_a_record_keeps_the_default_of_its_caller():
    module, proxy = proxy_of(OLD + APP, Release(OLD.replace("30", "31") + APP))
    assert proxy.echo(module.Order("tea")).days == 30


def test_an_older_client_calls_a_node_that_has_renamed_a_field():
    new = with_keywords(OLD.replace("item", "product") + APP, renamed={"Order.product": "item"})
    module, proxy = proxy_of(OLD + APP, release := Release(new))
    assert proxy.echo(module.Order("tea")).item == "tea"
    release.write(["echo", {"order": {"product": "ink"}}])
    assert release.module.SEEN[-1].product == "ink"


def test_a_command_sees_which_fields_of_a_model_its_caller_has_set():
    release = Release(
        "class Order(pydantic.BaseModel):\n    item: str = ''\n    days: int = 30\n"
        f"    id: UUID = pydantic.Field(default_factory=uuid4){APP}"
    )
    assert release.proxy.echo(given := release.module.Order(days=30)) == given
    assert release.module.SEEN[-1].model_fields_set == {"days"}


def test_the_arguments_of_a_timer_keep_the_order_of_a_dict():
    release = Release("Order = OrderedDict[str, int]" + APP)
    release.do("self.start_timer('t', 0, self.echo, OrderedDict(b=1, a=2))")
    release.do("SEEN.append(self._machine.timers.due_command('t', inf))")
    assert list(release.module.SEEN[-1][1]["order"]) == ["b", "a"]


REFUSALS = """
@define
class WithAttrs(Refusal):
    amount: Decimal = field(converter=lambda it: it * 2)
    _codes: dict[int, bytes] = Factory(dict)
@dataclass(frozen=True)
class WithDataclass(Refusal):
    limit: float
    day: date | None = None
class Bare(Refusal): ...
class Plain(Refusal):
    def __init__(self, seat: str, due: date):
        super().__init__(f"{seat} is taken")
        self.seat, self.due, self.rows, self.lock = seat, due, [1], object()
class App(Durable):
    class Nested(Refusal): ...
"""


@pytest.mark.parametrize(
    "code",
    [
        "WithAttrs(Decimal(1), {1: b'\\xff'})",
        "WithDataclass(inf, date.min)",
        "Bare()",
        "Bare('a', 'b')",
        "Plain('A1', date.min)",
        "App.Nested('a')",
    ],
)
def test_a_refusal_arrives_with_its_class_and_values(code):
    release = Release(REFUSALS)
    # A later class of the same name must not take its place.
    module_of(REFUSALS)
    expected = release.value(code)
    with pytest.raises(type(expected)) as caught:
        release.do(f"raise {code}")
    vars(expected).pop("lock", None)
    assert (repr(caught.value), vars(caught.value)) == (repr(expected), vars(expected))
    assert type(expected).__name__ in release.proxy._plan.refusals


def test_a_refusal_may_gain_a_field_and_change_its_name():
    new = REFUSALS.replace("WithDataclass", "Better").replace(
        "limit: float", "limit: float\n    n: int = 1"
    )
    module, proxy = proxy_of(
        REFUSALS, Release(with_keywords(new, renamed={"Better": "WithDataclass"}))
    )
    with pytest.raises(module.WithDataclass):
        proxy.do("raise Better(1.0)")


def test_a_field_of_a_refusal_that_cannot_be_sent_is_named():
    assert "WithDataclass.limit: complex cannot be" in refusal(REFUSALS.replace("float", "complex"))
    text = Release(REFUSALS).failure("raise WithDataclass('a')")
    assert text.startswith("bad-value: WithDataclass.limit: expected float, got str")


JSON = """
@dataclass
class Card:
    number: str
@dataclass
class Cash:
    amount: Decimal
@dataclass
class Coupon:
    number: str
@dataclass
class Order:
    id: UUID
    blob: bytes
    by_day: dict[date, float]
    by_number: dict[int, bool]
    payment: Card | Cash | Coupon
"""
BODY = {
    "id": "00000000-0000-0000-0000-000000000001",
    "blob": "/w==",
    "by_day": {"2030-01-02": "inf"},
    "by_number": {"7": True},
    "payment": {"$type": "Card", "number": "4"},
}


def through_http(release, body):
    operation = release.machine.served.plan.operations["echo"]
    result = release.write(operation.request_from_json(json.dumps(body).encode()))
    return msgspec.json.decode(operation.json_of_result(msgspec.msgpack.encode(result)))


def test_arguments_and_results_have_a_form_in_json():
    release = Release(JSON + APP)
    assert through_http(release, {"order": BODY}) == BODY
    code = "Order(UUID(int=1), b'\\xff', {date(2030, 1, 2): inf}, {7: True}, Card('4'))"
    assert release.module.SEEN[-1] == release.value(code)
    found = through_http(release, {"order": BODY | {"payment": {"amount": 1.5}}})
    assert found["payment"] == {"$type": "Cash", "amount": "1.5"}


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ([], "give the arguments as a dict"),
        ({}, r"echo\(\) needs the argument order"),
        ({"order": BODY, "oder": 1}, "has no argument oder"),
        ({"order": BODY | {"id": "x"}}, "order.id: this string is not a valid UUID"),
        ({"order": BODY | {"blob": "?"}}, "order.blob: expected bytes in base64"),
        ({"order": BODY | {"blub": 1}}, "Order has no field blub"),
        ({"order": BODY | {"by_number": {"x": True}}}, r"order.by_number\[...\]: expected int"),
        ({"order": BODY | {"payment": {"number": "4"}}}, "it fits several of Card, Cash, Coupon"),
    ],
)
def test_bad_json_is_refused_with_its_place(body, text):
    with pytest.raises(BadCommand, match=text):
        through_http(Release(JSON + APP), body)


def test_a_client_without_the_class_may_give_keys_as_strings_but_not_bytes():
    release, plain = Release(JSON + APP), BODY | {"by_day": {}, "blob": b"a"}
    assert release.write(["echo", {"order": plain}])["by_number"] == {7: True}
    with pytest.raises(CommandError, match=r"order\.blob: expected bytes, got str"):
        release.write(["echo", {"order": plain | {"blob": "text"}}])


def test_the_numbers_of_a_plain_refusal_stay_numbers():
    release = Release("class Short(Refusal): ...\nclass App(Durable):\n    count: int = 0")
    with pytest.raises(release.module.Short) as caught:
        release.do("raise Short(0, '1', None, 0.5, inf)")
    assert caught.value.args == (0, "1", None, 0.5, "inf")


def refused(classes, code):
    """Return the refusal that a proxy raises for a command that raises `code`."""
    release = Release(f"{classes}\nclass App(Durable):\n    count: int = 0")
    with pytest.raises(release.module.Bad) as caught:
        release.do(f"raise {code}")
    return caught.value


WITH_VALUE = """
class Bad(Refusal):
    def __init__(self, value: {}):
        super().__init__("bad")
        self.value = value
"""


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        ("UUID", str(UUID(int=1))),
        ("float | str", "inf"),
        ("Decimal", 1.1),
        ("Decimal | float", Decimal("0.10")),
        ("dict[int, str]", {1: "a"}),
    ],
)
def test_an_attribute_of_a_refusal_keeps_its_type(hint, value):
    assert repr(refused(WITH_VALUE.format(hint), f"Bad({value!r})").value) == repr(value)


DRAFT = "@dataclass\nclass Draft:\n    number: {}\n"


@pytest.mark.parametrize(
    ("classes", "hint", "value"),
    [
        (DRAFT.format("int = dataclasses.field(init=False)"), "Draft", "object.__new__(Draft)"),
        (DRAFT.format("int = 0"), "'the new draft'", "Draft()"),
        (DRAFT.format("int\n    def __post_init__(self): 1 / 0"), "Draft", "object.__new__(Draft)"),
        ("DEEP = []\nfor _ in range(900): DEEP = [DEEP]", "dict[str, str]", "dict(a=DEEP)"),
    ],
)
def test_an_attribute_that_cannot_be_sent_does_not_hide_its_refusal(classes, hint, value):
    assert refused(classes + WITH_VALUE.format(hint), f"Bad({value})").args == ("bad",)


def test_a_refusal_gets_the_private_attributes_of_its_init_only_from_its_true_arguments():
    source = "class Bad(Refusal):\n    def __init__(self, seat):\n"
    source += "        super().__init__({})\n        self._seat = seat"
    assert vars(refused(source.format("seat"), "Bad('A1')")) == {"_seat": "A1"}
    assert vars(refused(source.format("f'no {seat}'"), "Bad('A1')")) == {}


def test_a_refusal_may_have_its_own_new_and_repr():
    source = """
class Bad(Refusal):
    def __new__(cls, seat): return super().__new__(cls, seat)
    def __init__(self, seat): super().__init__(f"no {seat}")
    def __repr__(self): return f"<Bad {self}>"
"""
    error = refused(source, "Bad(5)")
    assert (error.args, str(error)) == (("no 5",), "<Bad ...>")


def test_a_lazy_object_in_the_module_is_not_evaluated():
    source = """
class Lazy:
    @property
    def __class__(self): raise RuntimeError("the settings are not configured")
settings, Alias = Lazy(), list[int]
"""
    assert refused(source + WITH_VALUE.format("int"), "Bad(1)").value == 1
