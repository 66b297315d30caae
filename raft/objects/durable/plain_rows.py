"""Stored rows as plain values, guided by their recorded shape, for code that lacks their class."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from raft.objects.durable.shapes import Shape
from raft.objects.durable.values import unpack
from raft.objects.durable.values.marks import (
    EXTRAS,
    RESERVED_KEYS,
    UNSET_FIELDS,
    extras_in,
    move_masks,
    names_in,
)
from raft.objects.durable.values.nodes import TAG, VALUE, is_wrapper
from raft.objects.durable.values.pydantic_support import set_fields
from raft.objects.durable.values.record_classes import record_class

Around = tuple[Shape, ...]
"""The records and recursive unions that contain a place, the outermost first."""


class _FormerRecord(dict[str, Any]):
    """A record by the latest names of its fields, which also answers to their earlier names.

    Attributes:
        defaults: the values of the deleted fields that the row lacks.
        unset: the values of the fields that a model has not set.
    """

    __slots__ = ("defaults", "latest", "unset")
    defaults: dict[str, Any]
    latest: dict[str, str]
    unset: dict[str, Any]

    def __missing__(self, name: str) -> Any:
        latest = self.latest.get(name, name)
        return self[latest] if super().__contains__(latest) else self.defaults[latest]

    def __contains__(self, name: Any) -> bool:
        latest = self.latest.get(name, name)
        return super().__contains__(name) or super().__contains__(latest) or latest in self.defaults

    def get(self, name: str, default: Any = None, /) -> Any:
        return self[name] if name in self else default  # noqa: SIM401

    def pop(self, name: str, /, *default: Any) -> Any:
        key = name if super().__contains__(name) else self.latest.get(name, name)
        return super().pop(key) if super().__contains__(key) else self.defaults.pop(key, *default)


def as_last_read(shape: Shape, plain: Any) -> Any:
    """Return a row as the former release saw it: with its names, and with the fields' defaults."""
    return _Rewriting(_with_defaults, keeps_tags=False).of(shape, plain, ())


def without_unrecorded(shape: Shape, plain: Any) -> Any:
    """Return a row without the fields of records that `shape` lacks."""
    return _Rewriting(_recorded_only, keeps_tags=True).of(shape, plain, ())


Inner = Callable[[Shape, Any], Any]


def _with_defaults(shape: Shape, plain: dict[str, Any], inner: Inner) -> dict[str, Any]:
    found = _FormerRecord({TAG: plain[TAG]} if TAG in plain else {})
    found.latest, found.defaults = {}, {}
    found.unset = {}
    unset = names_in(plain, UNSET_FIELDS) if UNSET_FIELDS in plain else ()
    for name, part in sorted(shape.fields.items(), key=lambda pair: not pair[1].gone):
        latest = (name, *part.names)[-1]
        found.latest |= dict.fromkeys((name, *part.names), latest)
        if name in plain:
            found[latest] = inner(part.shape, plain[name])
        elif part.default:
            values = found.defaults if part.gone else found
            values[latest] = inner(part.shape, unpack(part.default))
        if (name in unset or name not in plain) and dict.__contains__(found, latest):
            found.unset[latest] = found[latest]
    if EXTRAS in plain:
        found.update(extras_in(plain))
    return found


def keep_unset(value: object, former: object) -> None:
    """Let the fields stay unset that a migration has only copied from `former` into a new model."""
    if isinstance(former, _FormerRecord) and (described := record_class(type(value))) is not None:
        for name, each in former.items():
            if name in described.attributes and isinstance(each, dict | list):
                keep_unset(getattr(value, name, None), each)
        for name in former.unset.keys() & described.attributes.keys() if described.model else ():
            new, default = getattr(value, name, None), described.attributes[name].default
            is_default = default is not None and new == default()
            if is_default or msgspec.to_builtins(new, enc_hook=str) == former.unset[name]:
                set_fields(value).discard(name)
    elif isinstance(value, list | tuple) and type(former) is list and len(value) == len(former):
        for pair in zip(value, former, strict=True):
            keep_unset(*pair)
    elif isinstance(value, dict) and isinstance(former, dict):
        for key in value.keys() & former.keys():
            keep_unset(value[key], former[key])


def _recorded_only(shape: Shape, plain: dict[str, Any], inner: Inner) -> dict[str, Any]:
    found = {
        name: inner(shape.fields[name].shape, each) if name in shape.fields else each
        for name, each in plain.items()
        if name in shape.fields or name in RESERVED_KEYS
    }
    if len(found) < len(plain):
        move_masks(plain, found, {})
    return found


class _Rewriting:
    """Copies a plain value, and lets `of_record` make each record in it."""

    def __init__(self, of_record: Callable[[Shape, Any, Inner], Any], keeps_tags: bool) -> None:
        self._of_record, self._keeps_tags = of_record, keeps_tags

    def of(self, shape: Shape, plain: Any, around: Around) -> Any:
        if type(plain) not in (list, dict) or shape.kind == "any":
            return plain
        if shape.back:
            shape, around = _definition(shape, around)
        if shape.kind != "union":
            return self._of_member(shape, plain, around)
        around = (*around, shape) if shape.recursive else around
        if not is_wrapper(plain):
            return self.of(_owner(shape, plain), plain, around)
        member = next(each for each in shape.items if each.tag == plain[TAG])
        found = self.of(member, plain[VALUE], around)
        return {**plain, VALUE: found} if self._keeps_tags else found

    def _of_member(self, shape: Shape, plain: Any, around: Around) -> Any:
        around = (*around, shape) if shape.kind == "record" else around

        def inner(item: Shape, each: Any) -> Any:
            return self.of(item, each, around)

        match shape.kind, shape.items:
            case "record", _:
                return self._of_record(shape, plain, inner)
            case "dict", (_, item):
                return {key: inner(item, each) for key, each in plain.items()}
            case "pairs", (key, item):
                return [[inner(key, at), inner(item, each)] for at, each in plain]
            case "tuple", items:
                return list(map(inner, items, plain))
            case "deque", (item,):
                found = [inner(item, each) for each in plain[1]]
                return [plain[0], found] if self._keeps_tags else found
        return [inner(shape.items[0], each) for each in plain]


def _owner(union: Shape, plain: Any) -> Shape:
    """Return the member of a union that has stored a list or a map which is no wrapper."""
    untagged = (each for each in union.items if each.bare or not each.tagged)
    owner = next((each for each in untagged if type(plain).__name__ in each.plain_types), None)
    if owner is not None and (owner.kind != "record" or TAG not in plain):
        return owner
    return next(each for each in union.items if each.tag == plain[TAG])


def _definition(reference: Shape, around: Around) -> tuple[Shape, Around]:
    """Return the shape to which `reference` points back, and what is around that."""
    level, found = 1, 0
    for at, each in enumerate(around):
        if level == reference.back and each.kind == reference.kind:
            found = at
        level += each.kind == "record"
    return around[found], around[:found]
