"""Values that merely resemble their annotation give one state on all nodes and in all releases."""

from __future__ import annotations

import copy
from datetime import datetime, timedelta, timezone

import pytest

from raft.errors import BadConfiguration, CommandError
from raft.interfaces import IStateMachine
from raft.objects.frozen.values import BadValue, plain_of
from tests.objects.loading import load
from tests.objects.shop import Direct
from tests.objects.test_python import IMPORTS, node_of, proxy_of, storing


def upgraded(node, source):
    """Return a node with other code, started from a snapshot of `node`."""
    found = Direct(load(IMPORTS + source).App(), node.machine.active_schema)
    found.machine.restore(iter([node.snapshot()]))
    return found


@pytest.mark.parametrize("value", ["bytearray(b'a')", "memoryview(b'a')"])
@pytest.mark.parametrize("annotation", ["str", "bytes", "Literal['YQ==']", "Literal['a'] | str"])
def test_a_buffer_is_not_stored(annotation, value):
    with pytest.raises(BadValue, match=r"got (bytearray|memoryview)"):
        node_of(storing(annotation, value)).write(["put"])


GUESTS = """
@define
class App(Replicated):
    guests: tuple[str, ...] = ()
    @command
    def invite(self) -> None:
        self.guests += ("also",)
        self.guests.sort()
        raise LookupError
    @command
    def plan(self) -> None:
        self.guests = ["early"]
        try: self.invite()
        except LookupError: pass
"""


def test_an_inner_command_that_raises_leaves_no_change_in_a_list():
    node = node_of(GUESTS)
    node.write(["plan"])
    assert node.instance.guests == ("early",)


CHAIN = """
@define
class App(%s):
    @command
    def descend(self, levels: int) -> int:
        return self.descend(levels - 1) + 1 if levels else 0
"""


@pytest.mark.parametrize(
    ("base", "format"), [("Replicated", 1), ("Replicated", 2), ("Coordinated", 2)]
)
def test_a_command_can_recurse_as_deeply_as_in_the_first_release(base, format):
    node = node_of(CHAIN % base, format)
    node.time = 0.0
    assert node.write(["descend", {"levels": 400}]) == 400


SETTINGS = """
@frozen
class Settings:
    name: str = ""
    %s
@define
class App(Replicated):
    settings: Settings = Settings()
"""


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize(
    ("field", "expected"),
    [
        ("new: float = 0", "0.0"),
        ("new: Decimal = 0", "Decimal('0')"),
        ("new: tuple[str, ...] = Factory(list)", "()"),
    ],
)
def test_a_new_default_is_what_a_later_snapshot_yields(field, expected, format):
    running = upgraded(node_of(SETTINGS % "", format), SETTINGS % field)
    running.machine.switch_schema(running.machine.schema)
    restored = upgraded(running, SETTINGS % field)
    assert repr(running.instance.settings.new) == repr(restored.instance.settings.new) == expected


def test_a_reserved_first_name_is_named():
    module = load(
        "@define\nclass App(Coordinated, renamed={'record': 'usage'}):\n"
        "    @command\n    def record(self) -> None: ...\n"
    )
    with pytest.raises(BadConfiguration, match=r"App\.record: .* its first name, usage,"):
        IStateMachine(module.App())


RECEIPTS = """
@frozen
class Receipt:
    note: %s
@frozen
class CardReceipt(Receipt):
    card: str = ""
@frozen
class Order:
    note: str
    card: str
@define
class App(Replicated):
    @command
    def pay(self) -> Receipt: return %s
"""


DICT = "dict(note='thanks', card='visa')"


@pytest.mark.parametrize(("format", "further"), [(1, {"card": "visa"}), (2, {})])
@pytest.mark.parametrize("result", ["CardReceipt('thanks', 'visa')", DICT])
def test_a_wider_type_does_not_change_a_result_with_further_fields(result, format, further):
    former = node_of(RECEIPTS % ("str", result), format)
    wider = upgraded(former, RECEIPTS % ("str | None", result))
    assert former.write(["pay"]) == wider.write(["pay"]) == {"note": "thanks", **further}


@pytest.mark.parametrize("format", [1, 2])
def test_a_new_field_cuts_a_result_as_in_the_first_release(format):
    former = node_of(RECEIPTS % ("str", DICT), format)
    larger = upgraded(former, RECEIPTS % ("str\n    tip: int = 0", DICT))
    assert larger.write(["pay"]) == {"note": "thanks"}


def test_a_key_of_a_result_is_ignored_until_its_field_is_in_force():
    result = "dict(note='thanks', tags={'a'})"
    former = node_of(RECEIPTS % ("str", result))
    larger = upgraded(former, RECEIPTS % ("str\n    tags: tuple[str, ...] = ()", result))
    assert former.write(["pay"]) == larger.write(["pay"]) == {"note": "thanks"}


@pytest.mark.parametrize("annotation", ["Receipt", "Receipt | None"])
@pytest.mark.parametrize(
    ("result", "text"), [("Order((), 'visa')", "got Order"), ("dict(note={'a'})", "sort it")]
)
def test_a_result_that_nodes_could_encode_differently_is_refused(annotation, result, text):
    source = RECEIPTS.replace("-> Receipt", f"-> {annotation}") % ("tuple[str, ...]", result)
    with pytest.raises(BadValue, match=text):
        node_of(source).write(["pay"])


LEVELS = """
class Level(enum.IntEnum):
    OFF = -1
    %s
@define
class App(Replicated):
    limit: %s | Level = Level.OFF
"""


def test_a_new_member_cannot_take_a_number_that_was_a_float():
    upgraded(node_of(LEVELS % ("", "None")), LEVELS % ("AUTO = 0", "None"))
    upgraded(node_of(LEVELS % ("", "float"), 1), LEVELS % ("AUTO = 0", "float"))
    upgraded(node_of(LEVELS % ("", "float")), LEVELS % ("", "float | None"))
    with pytest.raises(BadConfiguration, match="would read stored values differently"):
        upgraded(node_of(LEVELS % ("", "float")), LEVELS % ("AUTO = 0", "float"))


QUOTAS = """
from msgspec import UNSET, UnsetType
@dataclasses.dataclass(frozen=True)
class Account:
    name: str
    quota: int | UnsetType = UNSET
@define
class App(Replicated):
    first: Account | None = None
    accounts: Table[int, Account] = Factory(Table)
    @command
    def open(self, name: str) -> Account:
        self.first = self.accounts[1] = Account(name or UNSET)
        return self.first
"""


@pytest.mark.parametrize("format", [1, 2])
def test_a_field_that_is_unset_is_left_out(format):
    node = node_of(QUOTAS, format)
    assert node.write(["open", {"name": "a"}]) == {"name": "a"}
    restored = upgraded(node, QUOTAS).instance
    assert repr(restored.first) == repr(restored.accounts[1]) == "Account(name='a', quota=UNSET)"


def test_a_required_field_cannot_be_unset():
    with pytest.raises(BadValue, match="name: expected str, got UnsetType"):
        node_of(QUOTAS).write(["open", {"name": ""}])


def test_a_default_of_another_type_does_not_replace_a_given_value():
    source = "@frozen\nclass Line:\n    factor: Decimal = 1\n@define\nclass App(Replicated):\n"
    source += "    @command\n    def add(self, line: Line) -> str: return repr(line.factor)\n"
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.add(module.Line(module.Decimal(1))) == "Decimal('1')"
    assert proxy.add(module.Line()) == "1"


def test_a_job_keeps_a_date_whose_offset_has_seconds():
    at = datetime(1970, 6, 1, tzinfo=timezone(-timedelta(minutes=44, seconds=30)))
    assert datetime.fromisoformat(plain_of(at, "a job", 1)) == at


def test_a_result_may_be_a_dict_with_enum_keys():
    result = "{enum.Enum('Key', {'NOTE': 'note'}).NOTE: 'thanks'}"
    former = node_of(RECEIPTS % ("str = ''", result))
    wider = upgraded(former, RECEIPTS % ("str | None = ''", result))
    assert former.write(["pay"]) == wider.write(["pay"]) == {"note": "thanks"}


TAKEN = """
@frozen
class User:
    name: str
@define
class Taken(Refusal):
    by: %s
@define
class App(Replicated):
    @command
    def take(self) -> None: raise Taken(User("Ada"))
"""


def test_a_wrong_field_of_a_refusal_fails_alike_with_a_wider_type():
    former = node_of(TAKEN % "str")
    for node in (former, upgraded(former, TAKEN % "str | User")):
        with pytest.raises(BadValue):
            node.write(["take"])


NESTED = """
@define
class App(Replicated):
    @define
    class Occupied(Refusal):
        by: %s
    @command
    def take(self) -> None: raise self.Occupied(None)
"""


def test_a_refusal_outside_the_schema_is_a_refusal_whatever_its_fields_are():
    former = node_of(NESTED % "str")
    for node in (former, upgraded(former, NESTED % "str | None")):
        with pytest.raises(CommandError) as caught:
            node.write(["take"])
        assert caught.value.reason == "Occupied"
    with pytest.raises(CommandError, match="Occupied"):
        proxy_of(NESTED % "str", former)[0].take()


def test_a_new_tuple_field_does_not_change_the_effects_of_schema_format_1():
    place = "@frozen\nclass Place:\n    at: tuple[float, float]\n"
    former = node_of(storing("Place", "Place((2.0, 1.0))", place), 1)
    place += "    tags: tuple[str, ...] = ()\n"
    effects = []
    for node in (former, upgraded(former, storing("Place", "Place((2.0, 1.0))", place))):
        node.machine.record_effects = lambda _, content, __: effects.append(content)
        node.write(["put"])
    assert effects[0] == effects[1]


PATHS = """
@frozen
class Note:
    text: str = ""
@define
class App(Replicated):
    @command
    def echo(self, counts: dict[tuple[str, ...], %s]%s) -> dict[tuple[str, ...], %s]:
        return counts
"""
ECHO = ["echo", {"counts": {("eu", "de"): 5}}]


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize(
    "change", [("int | None", "", "int | None"), ("int", ", note: Note = Note()", "int")]
)
def test_a_dict_with_tuples_as_keys_survives_a_compatible_change(change, format):
    former = node_of(PATHS % ("int", "", "int"), format)
    assert former.write(ECHO) == upgraded(former, PATHS % change).write(ECHO) == {("eu", "de"): 5}


def test_such_a_dict_is_refused_beside_a_record_until_the_switch_from_format_1():
    node = node_of(PATHS % ("int", ", note: Note = Note()", "int"), format=1)
    with pytest.raises(CommandError, match=r"echo\(counts\) does not fit"):
        node.write(ECHO)
    node.machine.switch_schema(node.machine.schema)
    assert node.write(ECHO) == {("eu", "de"): 5}


MAIL = """
@frozen
class Mail:
    to: str
@frozen
class Order:
    mail: Mail
@define
class App(Coordinated):
    @command
    def order(self) -> None: self.start_timer("t", 9, self.send, %s)
    @command
    def send(self, mail: %s) -> None: ...
"""


@pytest.mark.parametrize(
    "argument",
    [
        ("{'to': 'a'}", "Mail"),
        ("'2030-01-01T00:00:00+00:00'", "datetime"),
        ("{'to': 'a'}", "Mail | None"),
        ("Order({'to': 'a'})", "Order"),
        ("{frozenset('ab'): 1}", "dict[tuple[str, ...], int]"),
    ],
)
def test_a_timer_refuses_an_argument_on_which_nodes_could_disagree(argument):
    node = node_of(MAIL % argument)
    node.time = 0.0
    with pytest.raises(BadValue, match=r"start_timer\(\): send\(\)\.mail.*: expected .*, got"):
        node.write(["order"])


def test_a_result_has_no_set_as_a_key():
    node = node_of(
        "@define\nclass App(Replicated):\n    @command\n"
        "    def get(self) -> dict[tuple[str, ...], int]: return {frozenset('ab'): 1}\n"
    )
    with pytest.raises(BadValue, match="sort it"):
        node.write(["get"])


def test_a_proxy_takes_a_dict_with_a_decimal_for_a_record_with_a_hook():
    source = (
        "@dataclasses.dataclass(frozen=True)\nclass Bill:\n    amount: Decimal\n"
        "    note: str = ''\n"
        "    def __post_init__(self): pass\n@define\nclass App(Replicated):\n"
        "    @command\n    def send(self, bill: Bill) -> Decimal: return bill.amount\n"
    )
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.send({"amount": module.Decimal(1)}) == 1


def test_a_literal_of_booleans_cannot_become_one_of_numbers():
    former = node_of(storing("Literal[False, True]", "True"))
    with pytest.raises(BadConfiguration, match="has lost the value False"):
        upgraded(former, storing("Literal[0, 1, 2]", "1"))


def test_a_job_of_an_unknown_type_is_refused_by_name():
    class Safe(str): ...

    with pytest.raises(BadValue, match="a job: a Safe is no plain value"):
        plain_of([Safe("text")], "a job", 3)


@pytest.mark.parametrize(("value", "text"), [(2**64, "64 bits"), ("\ud800", "lone surrogate")])
def test_a_job_that_cannot_be_encoded_is_refused_with_the_cause(value, text):
    with pytest.raises(BadValue, match=f"a job: .*{text}"):
        plain_of({"id": value}, "a job", 3)


def test_an_empty_tuple_beside_a_limit_is_refused_like_any_fixed_tuple():
    annotation = "tuple[()] | Annotated[int, Meta(le=1)]"
    with pytest.raises(BadConfiguration, match="msgspec"):
        node_of(storing(annotation, "0", "from typing import Annotated\nfrom msgspec import Meta"))


def test_the_log_names_the_applications_line_for_a_failed_timer(logged_texts):
    node = node_of(
        "@define\nclass App(Coordinated):\n    rows: Table[str, int] = Factory(Table)\n"
        "    @command\n    def start(self) -> None: self.start_timer('t', 0, self.count)\n"
        "    @command\n    def count(self) -> None: self.rows.pop('gone')\n"
    )
    node.time = 0.0
    node.write(["start"])
    assert node.write(["$timer", "t"]) == "KeyError"
    (text,) = [each for each in logged_texts if "The timer" in each]
    assert type(node.instance).count.function.__code__.co_filename in text


@pytest.mark.parametrize("format", [1, 2])
def test_the_default_of_a_field_that_is_not_in_force_is_not_checked(format):
    row = "@frozen\nclass Row:\n    name: str\n"
    former = node_of(storing("Row", "Row('a')", row), format)
    larger = upgraded(former, storing("Row", "Row('a')", row + "    limit: float = 2**63 - 1"))
    assert former.write(["put"]) is larger.write(["put"]) is None
    assert former.snapshot() == larger.snapshot()


def test_the_first_moment_of_an_eastern_zone_is_stored():
    first = datetime.min.replace(tzinfo=timezone(timedelta(seconds=3208)))
    value = "datetime.min.replace(tzinfo=timezone(timedelta(seconds=3208)))"
    node = node_of(storing("datetime", value))
    node.write(["put"])
    assert node.instance.rows[1] == first


def test_a_hook_is_not_blamed_for_a_key_that_arrives_as_an_equal_float():
    node = node_of(
        "@dataclasses.dataclass(frozen=True)\nclass Plan:\n    tiers: dict[float, str]\n"
        "    def __post_init__(self): pass\n@define\nclass App(Coordinated):\n    @command\n"
        "    def start(self) -> None: self.start_timer('t', 9, self.use, Plan({0: 'none'}))\n"
        "    @command\n    def use(self, plan: Plan) -> None: ...\n"
    )
    node.time = 0.0
    node.write(["start"])
    assert list(node.instance._raft_timers) == ["t"]


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize("annotation", ["float", "float | None"])
def test_a_large_int_may_be_the_default_of_a_float(annotation, format):
    node = node_of(f"@define\nclass App(Replicated):\n    limit: {annotation} = 2**63 - 1", format)
    assert node.instance.limit == 2.0**63


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        ("", "needs the argument mail"),
        ("{}, {}", r"takes the arguments \(mail\)"),
        ("{}, mail={}", "takes the arguments"),
        ("letter={}", "takes the arguments"),
        ("{'a': 1}", "expected int, got str"),
    ],
)
def test_a_timer_with_wrong_arguments_is_refused_when_it_starts(arguments, text):
    node = node_of(MAIL % (arguments, "dict[int, int]"))
    node.time = 0.0
    with pytest.raises(BadValue, match=text):
        node.write(["order"])


def test_the_log_names_the_limit_at_which_a_timer_has_failed(logged_texts):
    node = node_of(
        "@define\nclass App(Coordinated):\n"
        "    @command\n    def start(self) -> None: self.start_timer('t', 0, self.mail)\n"
        "    @command\n    def mail(self) -> None: [self.enqueue('q', n) for n in range(200)]\n"
    )
    node.time = 0.0
    node.write(["start"])
    node.write(["$timer", "t"])
    assert any("failed with full (operations" in each for each in logged_texts)


@pytest.mark.parametrize("format", [1, 2])
def test_a_literal_of_numbers_cannot_become_one_of_booleans(format):
    former = node_of(storing("Literal[0, 1]", "1"), format)
    with pytest.raises(BadConfiguration, match="has lost the value 0"):
        upgraded(former, storing("Literal[False, True]", "True"))


@pytest.mark.parametrize(
    "base", "dict list frozenset deque UserDict float str date Decimal Exception".split()
)
def test_a_record_that_inherits_from_a_built_in_type_is_refused(base):
    row = "from collections import *\n@dataclasses.dataclass(frozen=True)\n"
    with pytest.raises(BadConfiguration, match=f"Row inherits from {base}"):
        node_of(storing("Row", "Row()", f"{row}class Row({base}):\n    name: str = ''"))


@pytest.mark.parametrize(
    "base",
    [
        "Refusal",
        "Refusal, ValueError",
        "ValueError, Refusal",
        "abc.ABC",
        "typing.Generic[typing.AnyStr]",
    ],
)
def test_a_record_may_have_a_base_without_data(base):
    row = "import abc, typing\n@dataclasses.dataclass(frozen=True)\n"
    node = node_of(storing("Row", "Row('a')", f"{row}class Row({base}):\n    name: str"))
    node.write(["put"])
    assert "name='a'" in str(node.instance.rows[1])


def test_the_schema_switches_while_a_test_has_replaced_the_class_datetime(monkeypatch):
    node = node_of(storing("datetime", "datetime(2030, 1, 1)"))
    with monkeypatch.context() as patch:
        patch.setattr("datetime.datetime", type("FakeDatetime", (datetime,), {}))
        node.machine.switch_schema(node.machine.schema)
        node.write(["put"])
    assert node.instance.rows[1].year == 2030


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        ("tuple[Card, Account]", "(Card(1), Account())"),
        ("tuple[Card, tuple[Account | None, ...]] | None", "(Card(1), [Account()])"),
    ],
)
def test_a_new_field_is_not_checked_although_another_record_has_its_name(annotation, value):
    rows = "@frozen\nclass Card:\n    limit: int\n@frozen\nclass Account:\n    name: str = ''\n"
    former = node_of(storing(annotation, value, rows))
    larger = upgraded(former, storing(annotation, value, rows + "    limit: float = 2**63 - 1"))
    assert former.write(["put"]) is larger.write(["put"]) is None
    assert former.snapshot() == larger.snapshot()


LATE = """
@define
class Late(Refusal):
    since: datetime
    %s
@define
class App(Replicated):
    @command
    def pay(self) -> None: raise Late(datetime(2030, 1, 1))
"""


def test_a_new_field_of_a_refusal_is_not_checked():
    larger = upgraded(node_of(LATE % ""), LATE % "tags: tuple[str, ...] = frozenset()")
    with pytest.raises(CommandError, match="2030"):
        larger.write(["pay"])


def test_a_refusal_keeps_its_date_while_a_test_has_replaced_the_class(monkeypatch):
    node = node_of(LATE % "")
    with monkeypatch.context() as patch:
        patch.setattr("datetime.datetime", type("FakeDatetime", (datetime,), {}))
        with pytest.raises(CommandError, match="2030"):
            node.write(["pay"])


@pytest.mark.parametrize("step", [1, -1])
def test_an_enum_and_a_literal_beside_a_float_cannot_replace_each_other(step):
    limit = "class Limit(enum.IntEnum):\n    NONE = -1"
    before, after = ["Union[float, Limit]", "Union[float, Literal[-1]]"][::step]
    with pytest.raises(BadConfiguration, match="an enum and a Literal accept other numbers"):
        upgraded(node_of(storing(before, "30", limit)), storing(after, "30", limit))


PLAN = """
import decimal, msgspec
@dataclasses.dataclass
class Plan:
    value: %s
    def __post_init__(self): self.value = %s
@define
class App(Coordinated):
    @command
    def start(self) -> None:
        decimal.getcontext().prec = 50
        self.start_timer("t", 9, self.use, Plan(%s))
    @command
    def use(self, plan: Plan) -> None: ...
"""


@pytest.mark.parametrize(
    "parts",
    [
        ("dict[int, int]", "self.value | {len(self.value): 0}", "{}"),
        ("dict[Decimal, int]", "{key: 2 * it for key, it in self.value.items()}", "{10: 1}"),
        ("Decimal", "self.value.normalize()", "Decimal(1) / 3"),
        ("int | msgspec.UnsetType = msgspec.UNSET", "self.value", ""),
    ],
)
def test_a_timer_refuses_a_record_that_would_not_arrive_as_it_is(parts):
    node = node_of(PLAN % parts)
    node.time = 0.0
    with pytest.raises(BadValue, match=r"changes the value|is UNSET"):
        node.write(["start"])


COUNTS = """
import typing
class Channel(str): ...
@dataclasses.dataclass
class Counts:
    parts: dict[%s, int]
    def __post_init__(self):
        if list(self.parts)[0] != "sms": raise ValueError
@define
class App(Coordinated):
    @command
    def start(self) -> None: self.start_timer("t", 9, self.use, Counts(%s))
    @command
    def use(self, counts: Counts) -> None: ...
"""


@pytest.mark.parametrize("key", ["str", "typing.Literal['mail', 'sms']"])
@pytest.mark.parametrize("parts", ["{Channel('sms'): 1}", "{'sms': 1, 'mail': 2}"])
def test_a_timer_checks_a_dict_as_it_will_arrive(key, parts):
    node = node_of(COUNTS % (key, parts))
    node.time = 0.0
    with pytest.raises(BadValue, match=r"got Channel|once its dicts are sorted"):
        node.write(["start"])


@pytest.mark.parametrize("options", ["", "repr=False"])
def test_a_refusal_that_is_a_value_can_be_printed_and_copied(options):
    row = f"@dataclasses.dataclass(frozen=True, {options})\nclass Row(Refusal):\n    name: str"
    node = node_of(storing("Row", "Row('a')", row))
    node.write(["put"])
    assert "Row(" in str(node.instance.rows[1])
    assert copy.copy(node.instance.rows[1]).name == "a"
    with pytest.raises(BadConfiguration, match=r"Row inherits from (Key|Lookup)Error"):
        node_of(storing("Row", "Row('a')", row.replace("(Refusal", "(KeyError, Refusal")))
