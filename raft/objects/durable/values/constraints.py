"""The declared constraints of a field or an argument, and their comparison between releases.

They are a dict such as `{"max_length": 3, "items.ge": 0}`. The application's own validators are
code, and are not among them.
"""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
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
_TESTS: Final[dict[str, Callable[[Any, Any], object]]] = {
    "gt": lambda value, bound: value > _like(value, bound),
    "ge": lambda value, bound: value >= _like(value, bound),
    "lt": lambda value, bound: value < _like(value, bound),
    "le": lambda value, bound: value <= _like(value, bound),
    # The libraries allow for the rounding of floats, each in its own way.
    "multiple_of": lambda value, step: type(value) is float or not value % _like(value, step),
    "min_length": lambda value, least: len(value) >= least,
    "max_length": lambda value, most: len(value) <= most,
    "pattern": lambda value, pattern: re.search(pattern, value),
    "max_digits": lambda value, most: sum(_digits(value)) <= most,
    "whole_digits": lambda value, most: _digits(value)[0] <= most,
    "decimal_places": lambda value, most: _digits(value)[1] <= most,
    "allow_inf_nan": lambda value, _: math.isfinite(value),
    "tz": lambda value, is_aware: (value.tzinfo is not None) == is_aware,
    "uuid_version": lambda value, version: value.version == version,
}
"""Whether a value fits each constraint."""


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


def broken_by(value: object, constraints: Constraints) -> Constraints:
    """Return the constraints that a value certainly does not fit."""
    found: Constraints = {}
    for key, limit in constraints.items():
        *path, name = key.split(".")
        for each in _parts(value, path) if name in _TESTS else ():
            # The constraint may be meant for another member of a union, or use a foreign syntax.
            with suppress(ArithmeticError, AttributeError, TypeError, ValueError, re.error):
                if not _TESTS[name](each, limit):
                    found[key] = limit
    return found


def _parts(value: Any, path: list[str]) -> list[object]:
    """Return the values within `value` to which the path of a constraint leads."""
    if value is None or not path:
        return [] if value is None else [value]
    step, inner = path[0], list[object]()
    if step == type(value).__name__:
        inner = [value]
    elif isinstance(value, Mapping):
        inner = [*value] if step == "keys" else [*value.values()] if step == "values" else []
    elif step == "items" and isinstance(value, Collection) and not isinstance(value, str | bytes):
        inner = [*value]
    elif step.isdigit() and isinstance(value, tuple):
        inner = [*value[int(step) : int(step) + 1]]
    return [part for each in inner for part in _parts(each, path[1:])]


def _like(value: Any, bound: Any) -> Any:
    """Return a bound, which may have been turned into text, in the type of `value`."""
    if isinstance(value, Decimal):
        return Decimal(str(bound))
    return value.fromisoformat(bound) if isinstance(bound, str) else bound


def _digits(value: Decimal) -> tuple[int, int]:
    """Return the numbers of significant digits before and after the decimal point."""
    whole, _, fraction = f"{value.copy_abs():f}".partition(".")
    return len(whole.lstrip("0")), len(fraction.rstrip("0"))


def written(constraints: Constraints) -> str:
    """Return them as in a call of `Field`."""
    return ", ".join(f"{at}={each!r}" for at, each in sorted(constraints.items()))
