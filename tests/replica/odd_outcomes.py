"""Errors and results that applications come up with, and a machine that raises or returns them."""

from __future__ import annotations

import dataclasses
import enum
from collections.abc import Callable, Iterator
from typing import Any

import attrs
from zope.interface import implementer

from raft.codec import PLAIN, Codec
from raft.errors import CommandError, NodeFailed, NotFound
from raft.formats.records import (
    Kind,
    encode,
    encode_commands,
    encode_registration,
    session_id,
    session_payloads,
)
from raft.interfaces import IStateMachine


def raises(kind: type[BaseException]) -> Callable[..., Any]:
    def raising(*_: object) -> None:
        raise kind

    return raising


def subclass(*bases: type, **members: Any) -> Any:
    return type("Odd", bases or (CommandError,), members)


@attrs.define
class Slotted(CommandError):
    seat: str


@attrs.frozen
class Frozen(CommandError):
    reason: str
    seat: str


@dataclasses.dataclass(frozen=True, kw_only=True)
class Keywords(CommandError):
    seat: str


class Unconstructed(CommandError):
    def __new__(cls, seat: str, row: int) -> Any:
        return super().__new__(cls, seat)

    def __init__(self, seat: str, row: int) -> None:
        self.row = row


class Local(CommandError, OSError):
    pass


class Why(enum.Enum):
    TAKEN = 1


class Unprintable:
    __str__ = __repr__ = raises(RuntimeError)


class Unhashable(type):
    __hash__ = None


@dataclasses.dataclass
class Ticket:
    seat: object = dataclasses.field(default_factory=lambda: Hooked(AttributeError))


class Hooked:
    def __init__(self, kind: type[BaseException]) -> None:
        self.kind = kind


def hook(value: object) -> Any:
    raise value.kind if isinstance(value, Hooked) else NotImplementedError


CODEC = Codec(encode_hook=hook)
SKIPPED = {"__init__": lambda *_: None}

ERRORS: dict[str, tuple[Callable[[], Any], str, str]] = {
    "plain": (lambda: CommandError("taken", "A1"), "taken", "A1"),
    "enum": (lambda: CommandError(Why.TAKEN, 7), "Why.TAKEN", "7"),
    "own code": (lambda: subclass(code="TAKEN")("taken"), "taken", ""),
    "empty code": (lambda: subclass(code="")("taken"), "taken", ""),
    "code to retry": (lambda: subclass(code="NOT_LEADER")("taken"), "taken", ""),
    "code of a session": (lambda: subclass(code="SESSION_EXPIRED")("taken"), "taken", ""),
    "local": (lambda: Local("taken"), "taken", ""),
    "broken str": (lambda: subclass(__str__=raises(KeyError))("taken"), "taken", ""),
    "slotted": (lambda: Slotted("A1"), "Slotted", "A1"),
    "frozen": (lambda: Frozen("taken", "A1"), "taken", "taken: A1"),
    "keywords": (lambda: Keywords(seat="A1"), "Keywords", "A1"),
    "unconstructed": (lambda: Unconstructed("A1", 2), "Unconstructed", "A1"),
    "number as code": (lambda: subclass(code=409)("taken"), "taken", ""),
    "surrogate": (lambda: CommandError("\ud800", "\udfff"), "\\ud800", "\\udfff"),
    "huge": (lambda: CommandError("taken", 1 << 64), "taken", str(1 << 64)),
    "unprintable": (lambda: CommandError(Unprintable(), "A1"), "CommandError", "A1"),
    "exits": (lambda: subclass(reason=property(raises(GeneratorExit)), **SKIPPED)(), "Odd", ""),
    "no attributes": (lambda: subclass(__getattribute__=raises(OSError), **SKIPPED)(), "Odd", ""),
    "missing fact": (lambda: subclass(facts=("seat",))("taken"), "taken", ""),
    "broken to_wire": (lambda: subclass(to_wire=lambda _: 3)("taken"), "taken", ""),
    "node failed": (lambda: subclass(CommandError, NodeFailed)("taken"), "taken", ""),
}
"""By name: what is raised, and the reason and detail that a client gets."""

RESULTS: dict[str, Callable[[], Any]] = {
    "object": object,
    "huge result": lambda: 1 << 70,
    "huge inside": lambda: [1 << 70],
    "surrogate result": lambda: "\ud800",
    "an error": lambda: NotFound("returned"),
    "a field fails": Ticket,
    "unhashable class": Unhashable("Odd", (), {}),
    "no attributes result": subclass(object, __getattribute__=raises(KeyError)),
    "hook fails": lambda: Hooked(KeyError),
    "hook reads": lambda: {1: Hooked(OSError)},
    "hook exits": lambda: Hooked(GeneratorExit),
}


@implementer(IStateMachine)
class Odd:
    def apply(self, command: str, context: object) -> Any:
        return self.query(command)

    def query(self, query: str) -> Any:
        if query in ERRORS:
            raise ERRORS[query][0]()
        return RESULTS[query]()

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Iterator[bytes]) -> None:
        list(chunks)


def log_of(*names: str) -> bytes:
    """Return a log that has each command without a session, then in one, then as a retry."""
    payloads = [PLAIN.encode(name) for name in names]
    records = encode(1, 1, 0, Kind.REGISTER, encode_registration(b"a client"))
    records += encode_commands(2, 1, 0, payloads)
    numbered = session_payloads(session_id(1, b"a client"), 0, 0, payloads)
    for index, payload in enumerate(numbered * 2, 2 + len(names)):
        records += encode(index, 1, 0, Kind.SESSION_COMMAND, payload)
    return records
