"""Refuses the unions on which msgspec crashes the process, before msgspec sees them."""

from __future__ import annotations

from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin, get_type_hints

from msgspec import Meta

_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length")
_RECORD_MARKS: Final = ("__attrs_attrs__", "__dataclass_fields__", "__struct_fields__")


def check_unions(annotation: Any, outer: tuple[type, ...] = ()) -> None:
    """Raise TypeError for a union of a tuple of fixed length and a type with limits."""
    origin, parts = get_origin(annotation), get_args(annotation)
    is_union = origin in (Union, UnionType)
    if is_union and any(map(_is_fixed_tuple, parts)) and any(map(_has_limits, parts)):
        raise TypeError(
            "msgspec cannot read a union of a tuple of fixed length and a type with limits; use a "
            "record or tuple[X, ...], or drop the limits"
        )
    kind = origin or annotation
    is_record = isinstance(kind, type) and any(hasattr(kind, each) for each in _RECORD_MARKS)
    if is_record and kind not in outer:
        parts, outer = (*parts, *_field_types(kind)), (*outer, kind)
    for each in parts:
        check_unions(each, outer)


def _field_types(kind: type) -> list[Any]:
    try:
        return list(get_type_hints(kind, include_extras=True).values())
    except (NameError, TypeError, AttributeError):
        # msgspec resolves more annotations, and reports those that it cannot.
        return []


def _is_fixed_tuple(member: Any) -> bool:
    return get_origin(member) is tuple and get_args(member)[-1:] not in ((), (...,))


def _has_limits(member: Any) -> bool:
    extras = get_args(member)[1:] if get_origin(member) is Annotated else ()
    limits = (getattr(each, name) for each in extras if isinstance(each, Meta) for name in _LIMITS)
    return any(each is not None for each in limits)
