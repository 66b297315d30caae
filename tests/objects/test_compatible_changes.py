"""Values that merely resemble their annotation give one state on all nodes and in all releases."""

from __future__ import annotations

import pytest

from raft.errors import BadConfiguration, CommandError
from raft.interfaces import IStateMachine
from raft.objects.values import BadValue
from tests.objects.loading import load
from tests.objects.shop import Direct
from tests.objects.test_python import IMPORTS, node_of, storing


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
@frozen
class Party:
    guests: tuple[str, ...] = ()
@define
class App(Replicated):
    guests: tuple[str, ...] = ()
    parties: tuple[Party, ...] = ()
    @command
    def invite(self) -> None:
        self.guests += ("late",)
        guests = self.parties[0].guests
        guests += ("late",)
        raise LookupError
    @command
    def plan(self) -> None:
        self.guests, self.parties = ["early"], (Party(["early"]),)
        try: self.invite()
        except LookupError: pass
"""


def test_an_inner_command_that_raises_leaves_no_change_in_a_list():
    node = node_of(GUESTS)
    node.write(["plan"])
    assert node.instance.guests == node.instance.parties[0].guests == ("early",)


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


PLANS = """
class Plan(enum.StrEnum):
    BASIC = "basic"
    @classmethod
    def _missing_(cls, value):
        return next((each for each in cls if each.value == value.lower()), None)
@frozen
class Note:
    text: str
@define
class App(Replicated):
    @command
    def choose(self, plan: %s) -> str: return str(plan)
"""


def outcome(node, **arguments):
    try:
        return node.write(["choose", arguments])
    except CommandError as error:
        return error.reason


@pytest.mark.parametrize("format", [1, 2])
@pytest.mark.parametrize("later", ["Plan, note: str = ''", "Plan, note: Note | None = None"])
def test_a_new_argument_does_not_change_what_an_enum_accepts(later, format):
    old = node_of(PLANS % "Plan", format)
    new = upgraded(old, PLANS % later)
    assert outcome(old, plan="Basic") == outcome(new, plan="Basic") == "basic"
    for wrong in ({"plan": "gold"}, {"plan": 1}, {"plan": "Basic", "note": None}, {}):
        assert outcome(old, **wrong) == outcome(new, **wrong) == "bad-argument"


def test_an_enum_that_replaces_a_literal_accepts_nothing_more_before_the_switch():
    old = node_of(PLANS % "Literal['basic']")
    new = upgraded(old, PLANS % "Plan")
    assert outcome(old, plan="Basic") == outcome(new, plan="Basic") == "bad-argument"


def test_a_reserved_first_name_is_named():
    module = load(
        "@define\nclass App(Coordinated, renamed={'record': 'usage'}):\n"
        "    @command\n    def record(self) -> None: ...\n"
    )
    with pytest.raises(BadConfiguration, match=r"App\.record: .* its first name, usage,"):
        IStateMachine(module.App())
