"""Refuses the unions on which msgspec crashes the process, before msgspec sees them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from inspect import get_annotations
from types import UnionType
from typing import (
    Annotated,
    Any,
    ClassVar,
    Final,
    NamedTuple,
    NewType,
    TypeAlias,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

from msgspec import Meta

_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length")
_RECORD_MARKS: Final = ("__attrs_attrs__", "__dataclass_fields__", "__struct_fields__")

_Variables: TypeAlias = "dict[Any, tuple[Any, _Variables]]"
"""For each type variable, its type and the variables that hold where that type is written."""


def check_unions(annotation: Any) -> None:
    """Raise TypeError for a union of a tuple of fixed length and a type with limits."""
    _check(annotation, {}, ())


def _check(annotation: Any, variables: _Variables, outer: tuple[Any, ...]) -> None:
    members = list(_members(annotation, variables, False, outer))
    has_tuple = any(_is_fixed_tuple(each.type) for each in members)
    if len(members) > 1 and has_tuple and any(each.has_limits for each in members):
        raise TypeError("a union of a tuple of fixed length and a type with limits")
    for member in members:
        for each in get_args(member.type):
            _check(each, member.variables, member.outer)
        kind = get_origin(member.type) or member.type
        is_record = isinstance(kind, type) and any(hasattr(kind, each) for each in _RECORD_MARKS)
        if is_record and member.outer.count(kind) < 2:
            for each, inner in _field_types(member.type, member.variables):
                _check(each, inner, (*member.outer, kind))


class _Member(NamedTuple):
    """A type that is neither a union nor another name for a type, in the context of its use."""

    type: Any
    has_limits: bool
    variables: _Variables
    outer: tuple[Any, ...]
    """The records and aliases around it, which end the recursion."""


def _members(
    annotation: Any, variables: _Variables, has_limits: bool, outer: tuple[Any, ...]
) -> Iterator[_Member]:
    """Yield the members of a union, or the one type of any other annotation."""
    origin, parts = get_origin(annotation), get_args(annotation)
    kind = origin or annotation
    if isinstance(kind, TypeVar) and kind in variables:
        yield from _members(*variables[kind], has_limits, outer)
    elif isinstance(kind, TypeVar):
        for each in kind.__constraints__ or (kind.__bound__,):
            yield from _members(each, {}, has_limits, outer)
    elif origin is Annotated:
        yield from _members(parts[0], variables, has_limits or _has_limits(parts[1:]), outer)
    elif origin in (Union, UnionType):
        for each in parts:
            yield from _members(each, variables, has_limits, outer)
    elif isinstance(kind, NewType):
        yield from _members(kind.__supertype__, variables, has_limits, outer)
    elif type(kind).__name__ != "TypeAliasType":
        yield _Member(annotation, has_limits, variables, outer)
    elif kind not in outer:
        inner = _bound(annotation, variables)
        yield from _members(kind.__value__, inner, has_limits, (*outer, kind))


def _bound(generic: Any, variables: _Variables) -> _Variables:
    names = getattr(get_origin(generic), "__parameters__", ())
    return {name: (each, variables) for name, each in zip(names, get_args(generic), strict=False)}


def _field_types(record: Any, variables: _Variables) -> Iterator[tuple[Any, _Variables]]:
    """Yield the types of a record's fields, each with the variables of the class that has it."""
    kind, inner = get_origin(record) or record, _bound(record, variables)
    # msgspec resolves more annotations, and reports those that it cannot.
    with suppress(NameError, TypeError, AttributeError):
        hints = get_type_hints(kind, include_extras=True)
        own = (hints[name] for name in get_annotations(kind))
        yield from ((each, inner) for each in own if get_origin(each) is not ClassVar)
    for base in vars(kind).get("__orig_bases__", kind.__bases__):
        if isinstance(get_origin(base) or base, type):
            yield from _field_types(base, inner)


def _is_fixed_tuple(member: Any) -> bool:
    return get_origin(member) is tuple and get_args(member)[-1:] != (...,)


def _has_limits(extras: tuple[Any, ...]) -> bool:
    limits = (getattr(each, name) for each in extras if isinstance(each, Meta) for name in _LIMITS)
    return any(each is not None for each in limits)
