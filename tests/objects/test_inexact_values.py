"""Values that differ from their annotation arrive unchanged or are refused."""

from __future__ import annotations

from datetime import datetime
from decimal import Decimal
from enum import StrEnum
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from raft.errors import BadCommand
from raft.objects.frozen.values import BadValue
from tests.objects.test_python import node_of, proxy_of

REPEATED_HOUR = datetime(2020, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
BUFFERS = """
@frozen
class Note:
    lines: tuple[{0}, ...]
@define
class App(Replicated):
    @command
    def echo(self, value: {0}) -> {0}: return value
    @command
    def first(self, note: Note) -> {0}: return note.lines[0]
    @command
    def made(self) -> {0}: return bytearray(b"a")
    @query
    def shown(self) -> Note: return dict(lines=[memoryview(b"a")])
"""


@pytest.mark.parametrize("buffer", [bytearray, memoryview])
def test_a_buffer_counts_as_bytes(buffer):
    source = BUFFERS.format("bytes")
    proxy, module = proxy_of(source, node_of(source))
    assert proxy.echo(buffer(b"a")) == b"a"
    assert proxy.first({"lines": [buffer(b"a")]}) == b"a"
    assert (proxy.made(), proxy.shown()) == (b"a", module.Note((b"a",)))


@pytest.mark.parametrize("kind", ["str", "str | None"])
def test_a_buffer_does_not_become_base64(kind):
    source = BUFFERS.format(kind)
    proxy, _ = proxy_of(source, node_of(source))
    with pytest.raises(BadCommand, match="got `bytes`"):
        proxy.echo(bytearray(b"a"))
    with pytest.raises(BadCommand, match="got `bytes`"):
        proxy.first({"lines": [bytearray(b"a")]})
    for method in (proxy.made, proxy.shown):
        with pytest.raises(BadValue):
            method()


@pytest.mark.parametrize(
    ("kind", "keys"),
    [
        ("Decimal", ("0.5", "0.50")),
        ("Decimal | None", (Decimal("0.5"), "0.50")),
        ("tuple[int, Decimal]", ((1, "0.5"), (1, "0.50"))),
        ("tuple[Decimal, ...]", (("0.5",), ("0.50",))),
        ("datetime", (REPEATED_HOUR, "2020-10-25T00:30:00Z")),
        ("Decimal", (StrEnum("Rate", {"HALF": "0.5"}).HALF, "0.50")),
        ("Decimal", (type("Text", (str,), {})("0.7"), "0.5", "0.50")),
        ("UUID", (str(UUID(int=10)), str(UUID(int=10)).upper())),
        ("datetime", ("2024-01-01T01:00:00+01:00", "2024-01-01T00:00:00Z")),
    ],
)
def test_two_spellings_of_one_key_are_refused(kind, keys):
    source = f"""
@frozen
class Basket:
    items: dict[{kind}, int]
@define
class App(Replicated):
    @command
    def count(self, given: dict[{kind}, int]) -> int: return len(given)
    @command
    def buy(self, basket: Basket | None) -> None: ...
"""
    proxy, _ = proxy_of(source, node_of(source))
    assert proxy.count({keys[1]: 1}) == 1
    with pytest.raises(BadCommand, match="two keys of a dict"):
        proxy.count(dict.fromkeys(keys, 1))
    with pytest.raises(BadCommand, match="two keys of a dict"):
        proxy.buy({"items": dict.fromkeys(keys, 1)})


def refusal_with(annotation, value, prelude=""):
    source = f"""{prelude}
class Bad(Refusal):
    def __init__(self, value: {annotation}):
        super().__init__("bad")
        self.value = value
@define
class App(Replicated):
    @command
    def go(self) -> None: raise Bad({value})
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.Bad) as raised:
        proxy.go()
    return raised.value


@pytest.mark.parametrize("depth", range(100, 1000, 100))
def test_a_deep_attribute_does_not_change_a_refusal(depth):
    prelude = f"DEEP = []\nfor _ in range({depth}): DEEP = [DEEP]"
    assert refusal_with("dict[str, str]", "dict(a=DEEP)", prelude).args == ("bad",)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        ("UUID", str(UUID(int=1))),
        ("float | str", "inf"),
        ("Decimal", 1.1),
        ("dict[int, str]", {1: "a"}),
    ],
)
def test_an_attribute_of_a_refusal_keeps_its_type(annotation, value):
    assert refusal_with(annotation, repr(value)).value == value


def test_a_hook_that_refuses_an_attribute_does_not_replace_the_refusal():
    prelude = """
@dataclasses.dataclass
class Draft:
    count: int
    def __post_init__(self): assert self.count >= 0
DRAFT = Draft(1)
DRAFT.count = -1
"""
    assert refusal_with("Draft", "DRAFT", prelude).value == {"count": -1}


def test_a_lazy_object_in_the_module_is_not_evaluated():
    prelude = """
class Lazy:
    @property
    def __class__(self): raise RuntimeError("the settings are not configured")
settings, Alias = Lazy(), list[int]
"""
    assert refusal_with("int", "1", prelude).value == 1


def test_a_refusal_may_have_its_own_new():
    source = """
class Bad(Refusal):
    def __new__(cls, seat): return super().__new__(cls, seat)
    def __init__(self, seat): super().__init__(f"no {seat}")
@define
class App(Replicated):
    @command
    def go(self) -> None: raise Bad(5)
"""
    proxy, module = proxy_of(source, node_of(source))
    with pytest.raises(module.Bad) as raised:
        proxy.go()
    assert raised.value.args == ("no 5",)
