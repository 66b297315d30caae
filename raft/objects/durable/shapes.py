"""The stored types as data, and the rules by which they may change.

The cluster records one shape for each field, which covers all that any release may have stored,
and the fingerprints of the shapes that it has accepted. Code with a known fingerprint always
starts, which permits a rollback. Other code must be able to read the recorded shape.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from hashlib import sha256
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace


class Misfit(Exception):
    """A value does not fit its type. The text has types and names, but no value."""


class Shape(Struct, frozen=True, omit_defaults=True):
    """One annotation. A record is `tagged` in a union of records, and `bare` if once it was not."""

    kind: str
    items: tuple[Shape, ...] = ()
    fields: dict[str, Part] = {}
    values: tuple[Any, ...] = ()
    members: dict[str, Any] = {}
    name: str = ""
    tagged: bool = False
    bare: bool = False

    def __str__(self) -> str:
        inside = ", ".join([*map(str, self.items), *map(repr, self.values)])
        return self.name or (f"{self.kind}[{inside}]" if inside else self.kind)

    def outline(self) -> Any:
        """Return all that decides how a value is read."""
        fields = sorted((at, it.optional, it.shape.outline()) for at, it in self.fields.items())
        items = [each.outline() for each in self.items]
        values = sorted(map(repr, (*self.values, *self.members.items())))
        return self.kind, items, fields, values, self.tagged and self.name


class Part(Struct, frozen=True, omit_defaults=True):
    """A field. `default` is its first default, encoded, which is the value in rows that lack it."""

    shape: Shape
    optional: bool = False
    default: bytes = b""
    gone: bool = False


class Recorded(Struct):
    """The types that the cluster has stored."""

    fields: dict[str, Part] = {}
    accepted: list[str] = []


def fingerprint(name: str, shape: Shape) -> str:
    """Return a short hash of a field's name and shape."""
    return sha256(msgspec.msgpack.encode([name, shape.outline()])).hexdigest()[:16]


def _members(shape: Shape) -> tuple[Shape, ...]:
    return shape.items if shape.kind == "union" else (shape,)


def counterpart(one: Shape, other: Shape) -> Shape | None:
    """Return `other`, or that member of it, if it corresponds to `one`."""
    found = (each for each in _members(other) if each.kind == one.kind)
    return next((it for it in found if it.name == one.name or not (it.tagged or one.tagged)), None)


def problems(old: Shape, new: Shape, path: str, retired: Collection[str]) -> Iterator[str]:
    """Yield why code with the shape `new` could not read, or would misread, values of `old`."""
    for before in _members(old):
        after, kinds = counterpart(before, new), {each.kind for each in _members(new)}
        if after is None or len(after.items) != len(before.items):
            is_wider = before.kind == "int" and "float" in kinds
            as_values = {type(each).__name__ for each in before.values}
            if not (is_wider or (as_values and as_values <= kinds)):
                hint = ", or `renamed` for a class with a new name" if before.name else ""
                yield f"{path} was {before}, and is {new}: use a new field or a migration{hint}"
            continue
        for name, value in before.members.items():
            if after.members.get(name, value) != value:
                yield f"{path}: the member {name} had the value {value!r}: give it that value"
        for value in before.values:
            if value not in after.values:
                yield f"{path}: rows may hold {value!r}: keep that member, or use a migration"
        for at, (one, other) in enumerate(zip(before.items, after.items, strict=True)):
            if before.kind == "table" and not at and _key_kinds(one) != _key_kinds(other):
                yield f"the keys of {path} were {one}, and are {other}: use a migration"
            else:
                yield from problems(one, other, path, retired)
        yield from _field_problems(before, after, path, retired)


def _key_kinds(shape: Shape) -> Any:
    kind = type(shape.values[0]).__name__ if shape.values else shape.kind
    return kind, [*map(_key_kinds, shape.items)]


def _field_problems(old: Shape, new: Shape, path: str, retired: Collection[str]) -> Iterator[str]:
    for name, part in new.fields.items():
        if name in old.fields:
            yield from problems(old.fields[name].shape, part.shape, f"{path}.{name}", retired)
        elif text := renaming(old.fields, new.fields, name, f"{new.name}.", retired):
            yield text
        elif not part.optional:
            yield f"{path}.{name} is new, and stored rows lack it: give it a constant default"
    for name, part in old.fields.items():
        if name not in new.fields and not part.optional:
            yield (
                f"{path}.{name} is gone, and the former release needs it in every row: give it a "
                "default in one release, and delete it in the next"
            )


def renaming(
    old: dict[str, Part], new: dict[str, Part], name: str, owner: str, retired: Collection[str]
) -> str:
    """Return a remedy if the new field `name` appears while one that it could read vanishes."""
    for former, part in old.items():
        vanishes = former not in new and not part.gone and owner + former not in retired
        if vanishes and not any(problems(part.shape, new[name].shape, "", retired)):
            return (
                f"{owner}{name} looks like {former} renamed: write renamed={{'{owner}{name}': "
                f"'{former}'}} in the class statement, or else retired=['{owner}{former}']"
            )
    return ""


def merged(old: Shape, new: Shape) -> Shape:
    """Return `new`, which can read `old`, with the first defaults and the deleted fields."""
    if new.kind == "union":
        return replace(new, items=tuple(merged(old, each) for each in new.items))
    if (before := counterpart(new, old)) is None:
        return new
    fields = {name: replace(part, gone=True) for name, part in before.fields.items()}
    for name, part in new.fields.items():
        first = fields.get(name, part)
        shape, optional = merged(first.shape, part.shape), first.optional or part.optional
        fields[name] = Part(shape, optional, first.default or part.default)
    bare = new.tagged and (before.bare or not before.tagged)
    return replace(new, items=tuple(map(merged, before.items, new.items)), fields=fields, bare=bare)
