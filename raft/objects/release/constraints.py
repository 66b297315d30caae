"""The declared constraints of a field or an argument, and their comparison between releases.

They are a dict such as `{"max_length": 3, "items.ge": 0}`. The application's own validators are
code, and are not among them.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal, InvalidOperation
from functools import lru_cache
from typing import Any, Final, Literal, get_args, get_origin

import attrs

from raft.objects.durable.values.hints import hint_of, members_of
from raft.objects.durable.values.pydantic_support import (
    constraints_among,
    stored_class,
    validates_fields,
)
from raft.objects.durable.values.record_classes import record_class

Constraints = dict[str, bool | int | float | str]

_NAMES: Final = (
    "gt ge lt le multiple_of min_length max_length pattern max_digits decimal_places "
    "allow_inf_nan tz uuid_version"
).split()
"""The attributes that msgspec, pydantic and attrs use alike."""
_OPERATORS: Final = {">": "gt", ">=": "ge", "<": "lt", "<=": "le"}
_IMPLIED_BY: Final = {
    "gt": {"gt": operator.ge, "ge": operator.gt},
    "ge": {"gt": operator.ge, "ge": operator.ge},
    "lt": {"lt": operator.le, "le": operator.lt},
    "le": {"lt": operator.le, "le": operator.le},
    "min_length": {"min_length": operator.ge},
    **{
        each: {each: operator.le}
        for each in ("max_length", "max_digits", "decimal_places", "whole_digits")
    },
    "multiple_of": {"multiple_of": lambda own, other: own % other == 0},
}
"""For a constraint, those that can imply it, each with the test of its number against that one."""


@lru_cache(4096)
def of_field(cls: Any, name: str) -> Constraints:
    """Return the constraints of a field of a record class, which may occur in many places."""
    if validates_fields(cls) and (info := cls.__pydantic_fields__.get(name)) is not None:
        config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
        of_strings = {at: config.get(f"str_{at}") for at in ("min_length", "max_length")}
        own = _of_notes(constraints_among(info.metadata))
        return _of_hint(info.annotation, _plain(of_strings), ()) | own
    validator = attrs.fields_dict(cls)[name].validator if attrs.has(cls) else None
    return of_annotation(hint_of(cls, name)) | _of_notes(_attrs_validators(validator))


def of_annotation(hint: Any) -> Constraints:
    """Return the constraints within an annotation, apart from those of the fields of records."""
    return _of_hint(hint, {}, ())


def _of_hint(hint: Any, of_strings: Constraints, within: tuple[Any, ...]) -> Constraints:
    by_member: dict[str, Constraints] = {}
    for member in members_of(hint):
        cls = get_origin(member.hint) or member.hint
        # An alias may contain itself.
        if cls is type(None) or member.hint in within:
            continue
        found = (of_strings if cls is str else {}) | _of_notes(member.limits)
        if isinstance(cls, type) and stored_class(cls) is not cls:
            found["format"] = cls.__name__
        for place, item in _items_of(cls, get_args(member.hint)):
            inner = _of_hint(item, of_strings, (*within, member.hint))
            found |= {f"{place}.{at}": each for at, each in inner.items()}
        if found:
            by_member[getattr(cls, "__name__", "")] = found
    # `Annotated[int | float, Ge(0)]` has one constraint, which pydantic's `Field` may declare too.
    first = next(iter(by_member.values()), {})
    if all(each == first for each in by_member.values()):
        return first
    return {f"{kind}.{at}": it for kind, each in by_member.items() for at, it in each.items()}


def _items_of(cls: Any, given: tuple[Any, ...]) -> Iterable[tuple[str, Any]]:
    if cls is Literal or not isinstance(cls, type) or record_class(cls) is not None:
        return ()
    if issubclass(cls, Mapping):
        return zip(("keys", "values"), given, strict=False)
    if cls is tuple and given[-1:] != (...,):
        return ((str(at), each) for at, each in enumerate(given))
    return zip(("items",), given, strict=False)


def _attrs_validators(validator: Any) -> Iterator[object]:
    """Yield the validators of attrs itself, also from within `and_` and `optional`."""
    if type(validator).__module__.partition(".")[0] == "attr":
        yield validator
        if type(validator).__name__ in ("_AndValidator", "_OptionalValidator"):
            for each in getattr(validator, "_validators", None) or [validator.validator]:
                yield from _attrs_validators(each)


def _of_notes(notes: Iterable[Any]) -> Constraints:
    found: dict[str, Any] = {}
    for each in notes:
        found |= {at: it for at in _NAMES if (it := getattr(each, at, None)) is not None}
        if (name := _OPERATORS.get(getattr(each, "compare_op", ""))) is not None:
            found[name] = each.bound
    if "max_digits" in found and "decimal_places" in found:
        # So more decimal places with the same `max_digits` refuse values that were valid.
        found["whole_digits"] = found["max_digits"] - found["decimal_places"]
    return _plain(found)


def _plain(found: Mapping[str, Any]) -> Constraints:
    """Return the constraints that refuse any value, as JSON can hold them."""
    plain: Constraints = {}
    for name, value in found.items():
        if value is not None and (name, value) not in (("min_length", 0), ("allow_inf_nan", True)):
            is_number = type(value) in (bool, int, float) and abs(value) < 1 << 63
            plain[name] = value if is_number else str(getattr(value, "pattern", value))
    return plain


def stricter(one: Constraints, other: Constraints) -> Constraints:
    """Return the constraints of `one` that may refuse a value which `other` allows."""
    return {at: each for at, each in one.items() if not _is_implied(at, each, other)}


def _is_implied(key: str, value: object, given: Constraints) -> bool:
    if key in given and given[key] == value:
        return True
    place, dot, name = key.rpartition(".")
    for other, implies in _IMPLIED_BY.get(name, {}).items():
        try:
            if implies(Decimal(str(given[place + dot + other])), Decimal(str(value))):
                return True
        except (KeyError, InvalidOperation):
            # A bound that is not a number, such as a date, implies only itself.
            continue
    return False


def written(constraints: Constraints) -> str:
    """Return them as in a call of `Field`."""
    return ", ".join(f"{at}={each!r}" for at, each in sorted(constraints.items()))
