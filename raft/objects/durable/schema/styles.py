"""Describes the Python classes of a release's values, which the stored bytes do not tell.

A list and a tuple are stored alike, and so are a `Literal` and an enum. A migration must tell them
apart to give each value as the previous release had it, although that release's code is gone.
"""

from __future__ import annotations

import dataclasses
import enum
from functools import lru_cache
from typing import Any, Final

import attrs
from msgspec.structs import replace

from raft.objects.durable.rows.fields import Field, key_parts
from raft.objects.durable.values.containers import Dict, Items
from raft.objects.durable.values.converters import Converter
from raft.objects.durable.values.records import Record, name_of
from raft.objects.durable.values.scalars import Adapted, Choice, Spelled, Zone
from raft.objects.durable.values.specs import Style, TypeSpec

ENUM_BASES: Final[dict[str, Any]] = {
    each.__name__: each
    for each in (enum.IntFlag, enum.Flag, enum.IntEnum, enum.StrEnum, str, int, float, enum.Enum)
}
"""The first of these that an enum derives from decides how its members behave."""
_OPERATORS: Final = "eq lt le gt ge hash bool len iter getitem contains".split()
_LIBRARIES: Final = ("attr", "builtins", "collections", "enum", "pydantic", "sqlmodel")


def styled_field(field: Field) -> TypeSpec:
    """Return the spec of a field with its styles."""
    if not field.is_table:
        return styled(field.spec, field.converter)
    return TypeSpec(
        "table", tuple(map(styled, field.spec.items, (field.key_converter, field.converter)))
    )


def styled(spec: TypeSpec, converter: Converter) -> TypeSpec:
    """Add the styles to the spec of `converter`, or to its spec as a key."""
    if spec.back:
        return spec
    if isinstance(converter, Choice) and (cls := converter.enum_class) is not None:
        # A Literal of members has no members in its own spec.
        spec = replace(spec, members=choice_of(cls).head().members)
    slots = converter.slots if isinstance(converter, Record) and spec.fields else ()
    parts = ((it.stored_name, spec.fields[it.stored_name], it.converter) for it in slots)
    fields = {at: replace(part, spec=styled(part.spec, inner)) for at, part, inner in parts}
    items = tuple(map(styled, spec.items, key_parts(converter) or converter.items))
    return replace(spec, items=items, fields=fields, style=style_of(converter))


def choice_of(cls: Any) -> Choice:
    """Return a converter for an enum."""
    return Choice([*cls.__members__.values()], cls, cls.__name__)


def style_of(converter: Converter) -> Style | None:
    """Return the style of a converter's values, or None if their kind says all."""
    if isinstance(converter, Record):
        names = tuple(each.name for each in converter.slots)
        is_ordered = converter.cls.__lt__ is not vars(object)["__lt__"]
        if converter.described.style == "struct":
            is_ordered = converter.cls.__struct_config__.order
        is_custom = _defines(converter.cls, *_OPERATORS) or not _compares_fields(converter.cls)
        return Style(
            converter.described.style, name_of(converter.cls), names, is_ordered, is_custom
        )
    if isinstance(converter, Choice) and (cls := converter.enum_class) is not None:
        base = next(name for name, each in ENUM_BASES.items() if issubclass(cls, each))
        is_custom = _defines(cls, *_OPERATORS, "str", "repr", "format")
        return Style("by name" if converter.is_by_name else base, cls.__name__, is_custom=is_custom)
    if isinstance(converter, Items | Dict):
        return Style(converter.cls.__name__)
    return (
        Style(converter.classes[0].__module__)
        if type(converter) in (Adapted, Spelled, Zone)
        else None
    )


@lru_cache(4096)
def _defines(cls: type, *operators: str) -> bool:
    """Return whether the application has written one of these special methods for a class."""
    methods: Any = (getattr(cls, f"__{each}__", None) for each in operators)
    return any(
        not it.__code__.co_filename.startswith("<")
        and it.__globals__.get("__name__", "").partition(".")[0] not in _LIBRARIES
        for it in methods
        if hasattr(it, "__code__")
    )


def _compares_fields(cls: Any) -> bool:
    if dataclasses.is_dataclass(cls):
        is_whole = all(each.compare for each in dataclasses.fields(cls))
    else:
        fields = attrs.fields(cls) if attrs.has(cls) else ()
        is_whole = all(it.eq and it.order and not (it.eq_key or it.order_key) for it in fields)
    config = getattr(cls, "__struct_config__", None)
    return is_whole and (cls.__eq__ is not object.__eq__ if config is None else config.eq)


def as_seen_by(recorded: TypeSpec, exact: TypeSpec) -> TypeSpec:
    """Return a recorded spec with the types that the release with the `exact` spec has read.

    The result still covers all rows, including the fields that only other releases have.
    """
    if recorded.back or exact.back:
        return recorded
    members, others = [], list(recorded.alternatives)
    for each in exact.alternatives:
        found = recorded.counterpart(each)
        if found is None or found not in others or len(found.items) != len(each.items):
            # A later release has absorbed it, as a `str` does an enum.
            members.append(each)
        else:
            others.remove(found)
            members.append(found if found.back or each.back else _member_as_seen(found, each))
    for each in others:
        if each.kind == "int" and "float" in exact.plain_types:
            members.append(replace(each, style=Style("float")))
        elif each.kind != "any":
            members.append(each)
    if len(members) > 1 or recorded.recursive:
        return TypeSpec("union", tuple(members), recursive=recorded.recursive)
    return members[0]


def _member_as_seen(recorded: TypeSpec, exact: TypeSpec) -> TypeSpec:
    if exact.kind in ("enum", "flag"):
        name = recorded.name if recorded.tagged else exact.name
        return replace(exact, name=name, tagged=recorded.tagged, bare=recorded.bare)
    fields = {
        at: replace(part, spec=as_seen_by(part.spec, own.spec))
        for at, own in exact.fields.items()
        if (part := recorded.fields.get(at)) is not None
    }
    fields |= {at: part for at, part in recorded.fields.items() if at not in fields}
    items = tuple(map(as_seen_by, recorded.items, exact.items))
    return replace(recorded, items=items, fields=fields, style=exact.style)


def assumed_style(recorded: TypeSpec, own: TypeSpec | None) -> Style | None:
    """Return the style of a spec. If none was recorded, take its class for unchanged."""
    if recorded.style is not None or own is None or own.style is None:
        return recorded.style
    if recorded.kind in ("enum", "flag"):
        return own.style if recorded.name == own.name and recorded.members else None
    if recorded.kind == "tuple":
        if recorded.members == own.members:
            return own.style
        names = tuple(sorted(recorded.members, key=recorded.members.__getitem__))
        return replace(own.style, fields=names) if names else None
    if {at for at, it in recorded.fields.items() if not it.absent} == own.fields.keys():
        return own.style
    # The order of the former fields is unknown, and a tuple is nothing without it.
    return None if own.style.base == "tuple" else replace(own.style, fields=())


def reads_otherwise(one: TypeSpec, other: TypeSpec) -> bool:
    """Return whether two results of `as_seen_by` give some value as different classes."""
    bases = [(it.kind, len(it.items), it.style and it.style.base) for it in (one, other)]
    if bases[0] != bases[1]:
        return True
    fields = (
        (it.spec, other.fields[at].spec) for at, it in one.fields.items() if at in other.fields
    )
    return any(
        reads_otherwise(*pair) for pair in (*zip(one.items, other.items, strict=True), *fields)
    )
