"""Finds why a class cannot replay the data of a stored schema."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec
from msgspec import UNSET

from raft.objects.earlier import format_1
from raft.objects.earlier.schema import Schema
from raft.objects.earlier.specs import Field, TypeSpec, projected

_json: Final = msgspec.json.Encoder(order="sorted").encode


def schema_differences(stored: Schema, own: Schema) -> Iterator[str]:
    """Yield what keeps a class with the schema `own` from replaying the data of `stored`."""
    is_exact = stored.format > 1
    own = own if is_exact else format_1.schema_of(own)
    if stored.version > own.version:
        yield f"its version was {stored.version}, and is {own.version}"
    for version in sorted({*stored.migrations} - {*own.migrations}):
        yield f"the migration to version {version} is gone"
    for name, field in stored.state.items():
        if name in own.state:
            yield from _field_differences(field, own.state[name], name, is_exact)
        else:
            yield f"the field {name} is gone"
    for name, before in stored.commands.items():
        if (now := own.commands.get(name)) is None:
            yield f"the command {name} is gone"
        else:
            yield from _differences(before.arguments, now.arguments, f"{name}()", is_exact)
            yield from _differences(before.result, now.result, f"the result of {name}()", is_exact)
    for name, spec in stored.refusals.items():
        if name in own.refusals:
            yield from _differences(spec, own.refusals[name], name, is_exact)
        else:
            yield f"the refusal {name} is gone"


def _differences(stored: TypeSpec, own: TypeSpec, path: str, is_exact: bool) -> Iterator[str]:
    """Yield the incompatibilities that keep code with the spec `own` from replaying `stored`.

    Unless `is_exact`, a default may change from 0 to 0.0, and an enum beside a float may gain a
    member, as schema format 1 allowed.
    """
    if own.kind == "union":
        yield from _union_differences(stored, own, path, is_exact)
        return
    if _is_literal_of(stored, own):
        return
    is_alike = (stored.kind, len(stored.items)) == (own.kind, len(own.items))
    if not is_alike or not all(_is_looser(*each, stored.limits) for each in own.limits.items()):
        yield f"{path} was {stored}, and is {own}"
        return
    for value in stored.values:
        # True equals 1, but msgspec does not read one as the other.
        if not any(value == it and type(value) is type(it) for it in own.values):
            yield f"{path} has lost the value {value!r}"
    yield from _member_differences(stored, own, path)
    for before, now in zip(stored.items, own.items, strict=True):
        yield from _differences(before, now, path, is_exact)
    for name, field in stored.fields.items():
        if name in own.fields:
            yield from _field_differences(field, own.fields[name], f"{path}.{name}", is_exact)
        else:
            yield f"{path}.{name} is gone"
    for name, field in own.fields.items():
        if name not in stored.fields and field.default is UNSET:
            yield f"{path}.{name} is new and has no default"


def _union_differences(stored: TypeSpec, own: TypeSpec, path: str, is_exact: bool) -> Iterator[str]:
    """Yield the reasons why code with the union type `own` cannot replay values of `stored`.

    A union may gain members, unless one of them would read stored numbers differently.
    """
    before = stored.items if stored.kind == "union" else (stored,)
    kinds = {each.kind for each in before if not _is_text(each)}
    # A number that was converted to the former type would now keep its own.
    takes_over = {"float": {"int", "enum"}, "Decimal": {"int", "float", "enum"}}
    gained = {each.kind for each in own.items if each.kind not in kinds and not _is_text(each)}
    values = {value for each in before for value in each.values}
    enums = (each for each in own.items if each.names and not _is_text(each))
    if is_exact and any(not values.issuperset(each.values) for each in enums):
        gained.add("enum")
    # To msgspec a bool is not a number, so the first int changes how other numbers are read.
    now = {value for each in own.items for value in each.values if type(value) is int}
    if now and not any(type(value) is int for each in before for value in each.values):
        gained.add("enum")
    # A Literal refuses other numbers, while an enum leaves them to a float or a Decimal.
    numbers = (each for each in (*before, *own.items) if each.kind == "enum" and not _is_text(each))
    if kinds & takes_over.keys() and len({bool(each.names) for each in numbers}) > 1:
        yield f"{path}: beside a float or a Decimal, an enum and a Literal accept other numbers"
    # msgspec applies the limits of one member to all members for the same type.
    plain = [kind for each in own.items for kind in _plain_types(each)]
    limited = (each.kind for each in own.items if each.limits and each not in before)
    is_narrowed = any(plain.count(kind) > 1 for kind in limited)
    if is_narrowed or any(gained & takes_over.get(kind, set()) for kind in kinds):
        yield f"{path} was {stored}, and is {own}, which would read stored values differently"
        return
    for each in before:
        alike = [one for one in own.items if one.kind == each.kind or _is_literal_of(each, one)]
        found = [list(_differences(each, one, path, is_exact)) for one in alike]
        yield from min(found, key=len, default=[f"{path} was {stored}, and is {own}"])


def _plain_types(spec: TypeSpec) -> set[str]:
    if spec.kind == "enum":
        values = (each for each in spec.values if each is not None)
        return {"int" if isinstance(each, int) else "str" for each in values}
    return {spec.kind}


def _is_text(spec: TypeSpec) -> bool:
    return spec.kind == "enum" and not any(isinstance(each, int) for each in spec.values)


def _is_literal_of(stored: TypeSpec, own: TypeSpec) -> bool:
    """Return whether a Literal has been widened to the plain type of all its values."""
    is_literal = stored.kind == "enum" and not stored.names and not own.limits
    return is_literal and all(type(each).__name__ == own.kind for each in stored.values)


def _is_looser(name: str, limit: Any, stored: Mapping[str, Any]) -> bool:
    if name not in stored:
        return False
    if name in ("gt", "ge", "min_length"):
        return bool(limit <= stored[name])
    return bool(
        limit >= stored[name] if name in ("lt", "le", "max_length") else limit == stored[name]
    )


def _member_differences(stored: TypeSpec, own: TypeSpec, path: str) -> Iterator[str]:
    """Yield the enum members whose stored values would get another meaning."""
    members = own.names | own.aliases
    for name, value in (stored.names | stored.aliases).items() if members else ():
        if members.get(name, value) != value:
            yield (f"{path}: the member {name} had the value {value!r}, and has {members[name]!r}")
    for name, value in stored.names.items() if members else ():
        if name not in members and value in own.values:
            yield f"{path}: the member {name} is gone"


def _field_differences(stored: Field, own: Field, path: str, is_exact: bool) -> Iterator[str]:
    """Yield the incompatibilities between two fields' types, or else between their defaults."""
    found = list(_differences(stored.spec, own.spec, path, is_exact))
    yield from found
    if not found and stored.default is not UNSET:
        default = own.default if own.default is UNSET else projected(own.default, stored.spec)
        # Python takes 0, 0.0 and False for equal, but a method may not.
        tells = is_exact or all(
            each.kind not in ("float", "Decimal") for each in stored.spec.walk()
        )
        if default != stored.default or (tells and _json(default) != _json(stored.default)):
            now = "none" if default is UNSET else repr(default)
            yield f"{path} had the default {stored.default!r}, and has {now}"
