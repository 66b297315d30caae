"""The description of a release, which `raft release describe` writes.

It is JSON in ASCII with sorted keys. A key with an empty value is left out, and a reader ignores
keys that it does not know. Fields, methods, refusals and jobs are listed by their first names, with
a `name` where the code has another one.

A type is a string such as `list[Line] | None`. Each word in it is one of `KINDS`, or a key of
`types`. `tagged[X]` is a member of a union that is stored with its tag. The attributes of a `Type`
are those of a `Shape`, except that `back` is 1 + the number of records that have begun since the
definition. So a class has one entry, however deeply it is nested. A value that JSON cannot hold is
`{"$msgpack": its encoding in hex}`.
"""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, Final, Literal

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from raft.objects.durable.values import pack, unpack
from raft.objects.durable.values.shapes import Part, Shape

FORMAT: Final = 1
KINDS: Final = frozenset(
    "None bool int float str bytes Decimal UUID date time datetime timedelta ZoneInfo any "
    "list set deque tuple dict pairs table tagged".split()
)
_PACKED: Final = "$msgpack"
_ITEM_COUNTS: Final = {"list": 1, "set": 1, "deque": 1, "tagged": 1, "dict": 2, "table": 2}


class Member(Struct, omit_defaults=True):
    """A field or an argument. One with a `default` is optional too."""

    type: str
    name: str = ""
    optional: bool = False
    default: Any = UNSET


class Type(Struct, omit_defaults=True):
    """A record, an enum, or another type that needs more than its kind and its items."""

    kind: str
    items: list[str] = []
    fields: dict[str, Member] = {}
    values: list[Any] = []
    members: dict[str, Any] = {}
    name: str = ""
    classes: list[str] = []
    recursive: bool = False
    back: int = 0
    extras: bool = False


class Index(Struct, omit_defaults=True):
    """An index on the `table` with that first name."""

    table: str
    type: str
    unique: bool = False


class Method(Struct, omit_defaults=True):
    """A command or a query. A `scheduled` one has `cron` or `every`."""

    kind: Literal["command", "query"]
    result: str
    arguments: dict[str, Member] = {}
    name: str = ""
    scheduled: bool = False


class Refusal(Struct, omit_defaults=True):
    """A refusal with the first names of its bases, the nearest first."""

    bases: list[str] = []
    fields: dict[str, Member] = {}
    name: str = ""


class Queue(Struct, omit_defaults=True):
    """The types that commands enqueue and that workers handle. Plain values have the name ""."""

    enqueued: dict[str, str] = {}
    handled: dict[str, str] = {}


class Description(Struct, omit_defaults=True):
    """All that other releases depend on."""

    format: int
    name: str
    version: int
    fields: dict[str, Member] = {}
    indexes: dict[str, Index] = {}
    methods: dict[str, Method] = {}
    refusals: dict[str, Refusal] = {}
    queues: dict[str, Queue] = {}
    types: dict[str, Type] = {}

    @property
    def has_workers(self) -> bool:
        """Whether it was made with `--worker`."""
        return any(each.handled for each in self.queues.values())

    def text(self) -> str:
        """Return the content of its file."""
        return json.dumps(msgspec.to_builtins(self), indent=2, sort_keys=True) + "\n"

    def shape(self, text: str, depth: int = 0) -> Shape:
        """Return the shape of a type within `depth` records."""
        words = ["", *re.findall(r"[][,|]|[^][,| ]+", text)[::-1]]
        found = self._union(words, depth)
        if words != [""]:
            raise ValueError(f"{text!r} is no type")
        return found

    def parts(self, members: dict[str, Member], depth: int = 0) -> dict[str, Part]:
        """Return fields or arguments as a node has them."""
        found = {}
        for at, each in members.items():
            default = b"" if each.default is UNSET else pack(from_json(each.default))
            is_optional = each.optional or bool(default)
            found[at] = Part(self.shape(each.type, depth), is_optional, default, (each.name or at,))
        return found

    def _union(self, words: list[str], depth: int) -> Shape:
        members = [self._member(words, depth)]
        while words[-1] == "|":
            words.pop()
            members.append(self._member(words, depth))
        return Shape("union", tuple(members)) if members[1:] else members[0]

    def _member(self, words: list[str], depth: int) -> Shape:
        if (word := words.pop()) not in KINDS:
            return self._named(word, depth)
        items: list[Shape] = []
        while words[-1] == ("," if items else "["):
            words.pop()
            items.append(self._union(words, depth))
        if (items and words.pop() != "]") or len(items) != _ITEM_COUNTS.get(word, len(items)):
            raise ValueError(f"the items of a {word} are malformed")
        return replace(items[0], tagged=True) if word == "tagged" else Shape(word, tuple(items))

    def _named(self, word: str, depth: int) -> Shape:
        if (found := self.types.get(word)) is None:
            raise ValueError(f"the type {word!r} is not defined")
        return Shape(
            found.kind,
            tuple(self.shape(each, depth) for each in found.items),
            self.parts(found.fields, depth + 1),
            tuple(map(from_json, found.values)),
            {name: from_json(each) for name, each in found.members.items()},
            found.name,
            tuple(found.classes),
            recursive=found.recursive,
            back=found.back and depth + 2 - found.back,
            extras=found.extras,
        )


class _Head(Struct):
    format: int


def read(content: bytes) -> Description:
    """Return the description in a file; raise ValueError with the reason if there is none."""
    try:
        # `json` also reads UTF-16, which is what `>` writes in PowerShell.
        plain = json.loads(content)
        if (number := msgspec.convert(plain, _Head).format) <= FORMAT:
            found = msgspec.convert(plain, Description)
            _check_types(found)
            return found
    except (ValueError, TypeError, IndexError, OverflowError, RecursionError) as error:
        text = f"it is no description of a release ({error}); write it with `raft release describe`"
        raise ValueError(text) from None
    raise ValueError(
        f"it has format {number}, and this txraft reads up to {FORMAT}; upgrade txraft"
    )


def _check_types(found: Description) -> None:
    found.parts(found.fields)
    for method in found.methods.values():
        found.parts(method.arguments)
        found.shape(method.result)
    for refusal in found.refusals.values():
        found.parts(refusal.fields)
    for queue in found.queues.values():
        for each in (*queue.enqueued.values(), *queue.handled.values()):
            found.shape(each)


def to_json(plain: Any) -> Any:
    """Return the form that a plain value has in the file."""
    with suppress(TypeError, ValueError):
        if from_json(json.loads(json.dumps(plain, allow_nan=False))) == plain:
            return plain
    return {_PACKED: pack(plain).hex()}


def from_json(value: Any) -> Any:
    """Undo `to_json`."""
    is_packed = type(value) is dict and _PACKED in value
    return unpack(bytes.fromhex(value[_PACKED])) if is_packed else value
