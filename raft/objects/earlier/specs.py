"""Type specs: annotations as data, so that they can be stored, compared and enforced by other code.

A spec has no class names, so classes can be renamed and moved. Values are handled in their *plain*
form, which `msgspec.to_builtins` gives: a record is a dict, and a date or a Decimal is a string.
"""

from __future__ import annotations

import dataclasses
import enum
import math
from collections import UserDict, UserList, UserString
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from types import BuiltinFunctionType, WrapperDescriptorType
from typing import Annotated, Any, Final, Literal, NamedTuple, Union, get_type_hints
from uuid import UUID

import attrs
import msgspec
from msgspec import UNSET, Struct
from msgspec import inspect as types

from raft.errors import BadConfiguration
from raft.objects.base import PLAIN_ERRORS as PLAIN_ERRORS
from raft.objects.earlier.unions import check_unions
from raft.objects.methods import Refusal

_SCALARS: Final[dict[str, tuple[type, Any]]] = {
    "None": (types.NoneType, None),
    "bool": (types.BoolType, bool),
    "int": (types.IntType, int),
    "float": (types.FloatType, float),
    "str": (types.StrType, str),
    "bytes": (types.BytesType, bytes),
    "Decimal": (types.DecimalType, Decimal),
    "UUID": (types.UUIDType, UUID),
    "datetime": (types.DateTimeType, datetime),
    "date": (types.DateType, date),
    "time": (types.TimeType, time),
    "timedelta": (types.TimeDeltaType, timedelta),
}
_KIND_OF: Final = {info: kind for kind, (info, _) in _SCALARS.items()}
_LIMITS: Final = "gt ge lt le multiple_of min_length max_length pattern tz".split()

BYTES: Final = (bytes,)
to_plain: Final = partial(msgspec.to_builtins, builtin_types=BYTES)
_CLOCKS: Final = frozenset({"now", "utcnow", "today"})
from_plain: Final = partial(msgspec.convert, builtin_types=BYTES)

NOT_FINITE: Final = ("$inf", "$-inf", "$nan")
"""The strings that represent, in a stored default, the floats that JSON lacks."""


class TypeSpec(Struct, frozen=True, omit_defaults=True):
    """The description of one type annotation, as data that a schema can store and compare.

    Attributes:
        kind: the name of a scalar, or enum, list, tuple, dict, table, union or record.
        items: the types inside a list, tuple, dict, table or union.
        fields: the fields of a record.
        values: the values of an enum or a Literal.
        limits: the constraints of `msgspec.Meta`.
        names: the members of an enum, with their values.
        aliases: further names of those members.
    """

    kind: str
    items: tuple[TypeSpec, ...] = ()
    fields: dict[str, Field] = {}
    values: tuple[bool | int | str | None, ...] = ()
    limits: dict[str, Any] = {}
    names: dict[str, int | str] = {}
    aliases: dict[str, int | str] = {}

    def __str__(self) -> str:
        inside = [*map(str, self.items), *self.fields, *map(repr, self.values)]
        inside += [f"{name}={limit!r}" for name, limit in self.limits.items()]
        return f"{self.kind}[{', '.join(inside)}]" if inside else self.kind

    def walk(self) -> Iterator[TypeSpec]:
        """Yield this spec and all inside it."""
        yield self
        for each in (*self.items, *(field.spec for field in self.fields.values())):
            yield from each.walk()

    def builtin_types(self) -> tuple[type, ...] | None:
        """Return that option of msgspec for values of this spec. It is faster without one."""
        return BYTES if any(each.kind == "bytes" for each in self.walk()) else None


class Field(Struct, frozen=True):
    """A field of a record or an argument; `default` is its JSON value, or unset."""

    spec: TypeSpec = msgspec.field(name="shape")
    default: Any = UNSET


class Record(NamedTuple):
    """Named values, such as the arguments of a method; `struct` is a msgspec class of them."""

    struct: Any
    spec: TypeSpec


def hints_of(of: Any, path: str) -> dict[str, Any]:
    """Return the annotations of a class or function; raise `BadConfiguration` if one is unknown."""
    try:
        return get_type_hints(of, include_extras=True)
    except (NameError, TypeError, AttributeError) as error:
        raise BadConfiguration(f"{path}: an annotation cannot be resolved ({error})") from error


def record_of(
    name: str, named: Mapping[str, tuple[Any, Any]], path: str, is_strict: bool
) -> Record:
    """Return a `Record` for `named`, which maps each name to its annotation and its default.

    If `is_strict` is true, its struct refuses unknown fields. Raises `BadConfiguration` for an
    unsupported type or default.
    """
    fields = {
        each: field_of(spec_of(hint, f"{path}.{each}"), default, f"{path}.{each}")
        for each, (hint, default) in named.items()
    }
    try:
        triples: list[Any] = [(each, *rest) for each, rest in named.items()]
        struct = msgspec.defstruct(name, triples, kw_only=True, forbid_unknown_fields=is_strict)
    except TypeError as error:
        raise BadConfiguration(f"{path}: a default must be immutable, such as a tuple") from error
    return Record(struct, TypeSpec("record", fields=fields))


def spec_of(annotation: object, path: str, is_stored: bool = False) -> TypeSpec:
    """Return the spec of an annotation. If `is_stored` is true, the type must be immutable.

    Raises `BadConfiguration` if it is not supported. For the fields of a refusal, that is a part
    of a command's result.
    """
    try:
        check_unions(annotation)
        info = types.type_info(annotation)
        msgspec.msgpack.Decoder(annotation)
    except (TypeError, NameError, RecursionError, NotImplementedError) as error:
        raise _unsupported(path) from error
    return _spec(info, path, is_stored, ())


def _unsupported(path: str) -> BadConfiguration:
    return BadConfiguration(f"{path} has a type that the former base classes refuse")


def scalar_type(info: Any) -> type:
    """Return the class of a scalar that `msgspec.inspect` has described."""
    return _SCALARS[_KIND_OF[type(info)]][1] or type(None)


def _spec(info: Any, path: str, is_stored: bool, outer: tuple[type, ...]) -> TypeSpec:
    while isinstance(info, types.Metadata):
        info = info.type
    limits = {name: limit for name in _LIMITS if (limit := getattr(info, name, None)) is not None}

    def holding(kind: str, *items: Any) -> TypeSpec:
        return TypeSpec(
            kind, tuple(_spec(one, path, is_stored, outer) for one in items), limits=limits
        )

    if is_stored and isinstance(info, types.ListType | types.DictType):
        raise _unsupported(path)
    match info:
        case _ if type(info) in _KIND_OF:
            return TypeSpec(_KIND_OF[type(info)], limits=limits)
        case types.LiteralType():
            return TypeSpec("enum", values=tuple(sorted(info.values, key=repr)))
        case types.EnumType() if not issubclass(info.cls, enum.Flag):
            return _enum(info.cls)
        case types.ListType() | types.VarTupleType():
            return holding("list", info.item_type)
        case types.TupleType():
            return holding("tuple", *info.item_types)
        case types.DictType():
            return holding("dict", info.key_type, info.value_type)
        case types.UnionType():
            members = holding("union", *info.types).items
            return TypeSpec("union", tuple(sorted(members, key=lambda each: each.kind)))
        case types.DataclassType() | types.StructType():
            return _record(info, path, is_stored, outer)
    raise _unsupported(path)


def _enum(kind: type[enum.Enum]) -> TypeSpec:
    names = {each.name: each.value for each in kind}
    aliases = {name: each.value for name, each in kind.__members__.items() if name not in names}
    values = tuple(sorted(names.values(), key=repr))
    return TypeSpec("enum", values=values, names=names, aliases=aliases)


def _record(info: Any, path: str, is_stored: bool, outer: tuple[type, ...]) -> TypeSpec:
    kind = getattr(info.cls, "__origin__", info.cls)
    is_tagged = getattr(info, "array_like", False) or getattr(info, "tag", None) is not None
    if info.cls in outer or is_tagged or (is_stored and not _is_frozen(kind)):
        raise _unsupported(path)
    # A refusal may have exception bases that add no data, unless their `__str__`, which would
    # crash without `args`, comes before that of `Refusal`.
    later = kind.__mro__[kind.__mro__.index(Refusal) :] if issubclass(kind, Refusal) else ()
    earlier = (vars(each).get("__str__") for each in kind.__mro__ if each not in later)
    is_safe = later and not any(isinstance(each, WrapperDescriptorType) for each in earlier)
    for base in filter(_holds_data, kind.__mro__):
        if not (is_safe and base.__basicsize__ == Exception.__basicsize__):
            raise _unsupported(path)
    is_mixed = attrs.has(kind) and dataclasses.is_dataclass(kind)
    if is_mixed and attrs.fields_dict(kind).keys() - {each.name for each in info.fields}:
        raise _unsupported(path)
    fields = {}
    for each in info.fields:
        at = f"{path}.{each.name}"
        if each.name.startswith("_"):
            raise _unsupported(at)
        # msgspec does not find a field with a non-ASCII name until that string has been encoded.
        msgspec.json.encode(each.name)
        spec = _spec(each.type, at, is_stored, (*outer, info.cls))
        default = each.default
        if each.default_factory is not msgspec.NODEFAULT:
            default = constant(each.default_factory, at, is_stored)
        fields[each.encode_name] = field_of(spec, default, at)
    return TypeSpec("record", fields=fields)


def _holds_data(base: type) -> bool:
    """Return whether a base class, such as `dict` or `Exception`, has data besides the fields.

    msgspec makes a record without calling its constructor, so that part of the object is corrupt.
    """
    is_native = isinstance(vars(base).get("__new__"), BuiltinFunctionType)
    return (is_native and base is not object) or base in (UserDict, UserList, UserString)


def _is_frozen(kind: Any) -> bool:
    options = getattr(kind, "__struct_config__", None) or getattr(
        kind, "__dataclass_params__", None
    )
    return bool(options.frozen) if options else "frozen" in kind.__setattr__.__name__


def constant(factory: Any, path: str, is_in_schema: bool = True) -> Any:
    """Return the value of a default's factory; raise `BadConfiguration` if it varies.

    A default in a schema must also be the same on the next day.
    """
    first = factory()
    name = getattr(factory, "__name__", "")
    used = name, *getattr(getattr(factory, "__code__", None), "co_names", ())
    may_be_time = type(first) in (date, datetime, time, int, float, str)
    reads_date = is_in_schema and may_be_time and not {*_CLOCKS, "localdate"}.isdisjoint(used)
    if name in (*_CLOCKS, "time") or reads_date or first != factory():
        raise BadConfiguration(f"{path}: its default varies; write the stored one as a constant")
    return first


def field_of(spec: TypeSpec, default: object, path: str) -> Field:
    """Return the `Field` with this spec and default; `msgspec.NODEFAULT` means no default.

    Raises `BadConfiguration` if the default does not fit the spec.
    """
    if default is msgspec.NODEFAULT:
        return Field(spec)
    try:
        plain = projected(to_plain(default), spec)
        from_plain(plain, strict_type(spec))
        return Field(spec, msgspec.json.decode(msgspec.json.encode(spelled_out(plain, "$"))))
    except PLAIN_ERRORS as error:
        raise BadConfiguration(
            f"{path}: the default {default!r} is not of the type {spec}"
        ) from error


def spelled_out(plain: Any, prefix: str = "") -> Any:
    """Return `plain` with each infinite or NaN float replaced by a string, such as "inf".

    JSON would turn these floats into null. The strings begin with `prefix`.
    """
    if isinstance(plain, dict):
        return {key: spelled_out(each, prefix) for key, each in plain.items()}
    if isinstance(plain, list | tuple):
        return [spelled_out(each, prefix) for each in plain]
    return f"{prefix}{plain}" if isinstance(plain, float) and not math.isfinite(plain) else plain


def _with_floats(default: Any, spec: TypeSpec) -> Any:
    """Undo `spelled_out` for a default of `spec`."""
    if isinstance(default, dict):
        return {key: _with_floats(each, spec) for key, each in default.items()}
    if isinstance(default, list):
        return [_with_floats(each, spec) for each in default]
    is_float = default in NOT_FINITE and any(each.kind == "float" for each in spec.walk())
    return float(default[1:]) if is_float else default


def with_plain_keys(value: dict[Any, Any]) -> dict[Any, Any]:
    """Return a dict that stands for a record, with each enum key replaced by its value."""
    return {key._value_ if isinstance(key, enum.Enum) else key: each for key, each in value.items()}


def projected(value: Any, spec: TypeSpec) -> Any:
    """Return a plain value without the fields that `spec` lacks."""
    is_map, is_array = isinstance(value, dict), isinstance(value, list | tuple)
    match spec.kind:
        case "record" if is_map:
            value = with_plain_keys(value)
            return {
                name: projected(value[name], field.spec)
                for name, field in spec.fields.items()
                if name in value
            }
        case "dict" if is_map:
            return {key: projected(each, spec.items[1]) for key, each in value.items()}
        case "list" if is_array:
            return [projected(each, spec.items[0]) for each in value]
        case "table" if is_array:
            return [[key, projected(row, spec.items[1])] for key, row in value]
        case "tuple" if is_array and len(value) == len(spec.items):
            return [projected(each, of) for each, of in zip(value, spec.items, strict=True)]
        case "union" if is_map or is_array:
            kinds = ("record", "dict") if is_map else ("list", "tuple")
            return next((projected(value, of) for of in spec.items if of.kind in kinds), value)
    return value


def strict_type(
    spec: TypeSpec, has_tuple_keys: bool = True, is_key: bool = False, has_defaults: bool = False
) -> Any:
    """Return a type by which msgspec accepts exactly the plain values of `spec`.

    Unless `has_tuple_keys`, it refuses a dict's key with a `tuple[X, ...]`, as txraft 0.1 did.
    Unless `has_defaults`, a record's field that is left out becomes None.
    """
    items: Any = tuple(
        strict_type(each, has_tuple_keys, is_key or (spec.kind, at) == ("dict", 0), has_defaults)
        for at, each in enumerate(spec.items)
    )
    generic: Mapping[str, Any] = {"list": list, "tuple": tuple, "dict": dict, "union": Union}
    made: Any
    if spec.kind == "record":
        fields: list[Any] = []
        for at, (name, field) in enumerate(spec.fields.items()):
            kind = strict_type(field.spec, has_tuple_keys, has_defaults=has_defaults)
            fields.append((f"f{at}", kind, _option(name, field, kind, has_defaults)))
        made = msgspec.defstruct("Record", fields, kw_only=True, forbid_unknown_fields=True)
    elif spec.kind == "table":
        made = generic["list"][generic["tuple"][items]]
    elif spec.kind == "list" and is_key and has_tuple_keys:
        made = generic["tuple"][items[0], ...]
    elif spec.kind == "enum":
        made = Literal[spec.values]
    else:
        made = generic[spec.kind][items] if spec.kind in generic else _SCALARS[spec.kind][1]
    return Annotated[made, msgspec.Meta(**spec.limits)] if spec.limits else made


def _option(name: str, field: Field, kind: Any, has_default: bool) -> Any:
    if field.default is UNSET:
        return msgspec.field(name=name)
    if has_default:
        # Schema format 1 has null for a float that is not finite.
        with suppress(*PLAIN_ERRORS):
            default = msgspec.convert(_with_floats(field.default, field.spec), kind)
            return msgspec.field(name=name, default_factory=lambda: default)
    return msgspec.field(name=name, default=None)
