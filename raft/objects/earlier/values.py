"""Values of a replicated class in their plain form and as bytes, made by their annotation.

The annotation alone decides which fields are written and how. So a cached property, the order of a
class's fields, or an int in a float field cannot make the bytes of two nodes differ.
"""

from __future__ import annotations

import builtins
import decimal
import enum
import math
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import cached_property
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import UNSET
from msgspec import inspect as types
from msgspec.inspect import type_info
from msgspec.structs import replace

from raft.codec.canonical import NAN
from raft.codec.encoding import encode_msgpack, safe_encoder
from raft.objects.earlier.equal_forms import canonical_form
from raft.objects.earlier.specs import (
    BYTES,
    PLAIN_ERRORS,
    TypeSpec,
    from_plain,
    projected,
    scalar_type,
    strict_type,
    to_plain,
    with_plain_keys,
)

Flatten = Callable[[Any], Any]
"""Turns the records in a value into dicts, and its scalars into their annotated types."""

_FINAL: Final[dict[type, type]] = {
    types.NoneType: type(None),
    types.BoolType: bool,
    types.IntType: int,
    types.StrType: str,
    types.BytesType: bytes,
    types.DecimalType: Decimal,
    types.UUIDType: UUID,
    types.DateType: date,
}
DECIMALS: Final = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)
"""Python's default context. The application may change that of its thread, on one node only."""
HOOKS: Final = ("__post_init__", "__attrs_post_init__")
RECORD_MARKS: Final = ("__attrs_attrs__", "__dataclass_fields__", "__struct_fields__")
_FROZENDICT: Final[Any] = getattr(builtins, "frozendict", ())
"""From CPython 3.15 on. msgspec would encode one without any check of its content."""
_BUFFERS: Final = (bytearray, memoryview)
"""Their plain form is base64, which would pass for a string."""
_PLAIN_KEYS: Final = frozenset({str, int})
_PARSED: Final = (
    types.DecimalType,
    types.UUIDType,
    types.DateTimeType,
    types.TimeType,
    types.TimeDeltaType,
)
_MINUTE: Final = timedelta(minutes=1)
_to_builtins: Final = msgspec.to_builtins
encode_as_given: Final = encode_msgpack
encode_sorted: Final = safe_encoder(msgspec.msgpack.Encoder(order="deterministic"))


class BadValue(TypeError, ValueError):
    """A value would not come back as it was given. The text names types, and never a value."""


class Use(enum.Enum):
    """The purpose of a value, which decides how far the value may differ from its annotation."""

    STORED = "It must come back equal, or with the same plain form."
    RESULT = "It may also be a dict or of a subclass, which is cut to the annotated class."
    DECODED = "It was decoded, and may have any type that a hook has given it, also a set."


def flattener(annotation: Any, path: str, use: Use) -> Flatten:
    """Return a function that converts values of the type `annotation` to their plain form.

    That function raises `BadValue`, with `path` in its text, for a value that does not fit.
    """
    return _Builder(use).of(type_info(annotation), path)[1]


def flattener_in_force(annotation: Any, path: str, use: Use, active: TypeSpec) -> Flatten:
    """Return a `flattener` that leaves out the fields that the spec `active` lacks.

    Earlier code does not have those fields, so their values must not make a command fail.
    """
    return _Builder(use).of(_in_force(type_info(annotation), active), path)[1]


def _in_force(info: Any, active: TypeSpec) -> Any:
    """Return the description `info` without the fields of records that `active` lacks."""
    # A union has at most one record or dict, and one list or tuple.
    specs = {each.kind: each for each in (active.items if active.kind == "union" else (active,))}
    match info := _bare(info):
        case types.UnionType():
            return replace(info, types=tuple(_in_force(each, active) for each in info.types))
        case types.ListType() | types.VarTupleType() if "list" in specs:
            return replace(info, item_type=_in_force(info.item_type, specs["list"].items[0]))
        case types.TupleType() if "tuple" in specs:
            items = map(_in_force, info.item_types, specs["tuple"].items)
            return replace(info, item_types=tuple(items))
        case types.DictType() if "dict" in specs:
            return replace(info, value_type=_in_force(info.value_type, specs["dict"].items[1]))
        case types.DataclassType() | types.StructType() if "record" in specs:
            fields = [
                replace(each, type=_in_force(each.type, field.spec))
                for each in info.fields
                if (field := specs["record"].fields.get(each.encode_name)) is not None
            ]
            return replace(info, fields=tuple(fields))
    return info


class _Builder:
    """Builds the function that converts values to plain form, for each part of an annotation."""

    def __init__(self, use: Use) -> None:
        self._use = use

    def of(self, info: Any, path: str) -> tuple[tuple[type, ...], Flatten]:
        info = _bare(info)
        match info:
            case types.ListType() | types.VarTupleType():
                return (tuple, list), self._sequence(info, path)
            case types.TupleType():
                return (tuple, list), self._tuple(info, path)
            case types.DictType():
                return (dict,), self._dict(info, path)
            case types.UnionType():
                return (), self._union(info, path)
            case types.DataclassType() | types.StructType():
                plain = () if self._use is Use.STORED else (dict,)
                return (_class_of(info), *plain), self._record(info, path)
            case types.LiteralType():
                kinds = tuple(dict.fromkeys(map(type, info.values)))
                return kinds, self._literal(kinds, path)
        kind = info.cls if isinstance(info, types.EnumType) else scalar_type(info)
        return (kind,), self._scalar(kind, path)

    def _unexpected(self, value: object, expected: str, path: str) -> object:
        """Handle a value that is not of the annotated type: raise `BadValue`, or return it.

        It is refused if it is to be stored, or if it is a set that no hook has made. So is
        another record in a command's result, whose fields no schema has. Otherwise the decoder
        decides later, and gets a buffer as `bytes`.
        """
        is_set = isinstance(value, set | frozenset)
        is_other_record = self._use is Use.RESULT and (
            _is_record(value) or isinstance(value, _FROZENDICT)
        )
        if self._use is Use.STORED or is_other_record or (is_set and self._use is not Use.DECODED):
            remedy = "; a set has another order on each node, so sort it" if is_set else ""
            raise BadValue(f"{path}: expected {expected}, got {type(value).__name__}{remedy}")
        return bytes(value) if isinstance(value, _BUFFERS) else value

    def _scalar(self, kind: type, path: str) -> Flatten:
        normal = _NORMAL.get(kind)

        def flatten(value: Any) -> Any:
            if type(value) is not kind:
                if isinstance(value, _BUFFERS):
                    return self._unexpected(value, kind.__name__, path)
                try:
                    converted = from_plain(to_plain(value), kind)
                except PLAIN_ERRORS:
                    return self._unexpected(value, kind.__name__, path)
                # As in JSON, a number stands for a Decimal, and a UUID and its text for each other.
                if kind is not Decimal and to_plain(converted) != to_plain(value):
                    return self._unexpected(value, kind.__name__, path)
                value = converted
            return value if normal is None else normal(value, path)

        return flatten

    def _literal(self, kinds: tuple[type, ...], path: str) -> Flatten:
        def flatten(value: Any) -> Any:
            if type(value) in kinds:
                return value
            # Accept what the plain type does, because a Literal may be widened to that type.
            with suppress(*PLAIN_ERRORS):
                if type(plain := to_plain(value)) in kinds and not isinstance(value, _BUFFERS):
                    return plain
            return self._unexpected(value, "a Literal", path)

        return flatten

    def _sequence(self, info: Any, path: str) -> Flatten:
        item = self.of(info.item_type, path)[1]

        def flatten(value: Any) -> Any:
            if isinstance(value, tuple | list):
                return list(map(item, value))
            return self._unexpected(value, "a sequence", path)

        return flatten

    def _tuple(self, info: Any, path: str) -> Flatten:
        items = [self.of(each, path)[1] for each in info.item_types]

        def flatten(value: Any) -> Any:
            if isinstance(value, tuple | list) and len(value) == len(items):
                return tuple([item(each) for item, each in zip(items, value, strict=False)])
            return self._unexpected(value, f"a tuple of {len(items)}", path)

        return flatten

    def _dict(self, info: Any, path: str) -> Flatten:
        item = self.of(info.value_type, path)[1]
        stored_key, use = self.of(info.key_type, path)[1], self._use
        has_dates = any(isinstance(each, types.DateTimeType) for each in _parts(info.key_type))
        is_parsed = any(isinstance(each, _PARSED) for each in _parts(info.key_type))

        def checked(key: Any) -> Any:
            if isinstance(key, frozenset) and use is not Use.DECODED:
                return self._unexpected(key, "a key", path)
            if type(key) in (datetime, time):
                return _NORMAL[type(key)](key, path)
            return tuple(map(checked, key)) if isinstance(key, tuple | list) else key

        def flatten(value: Any) -> Any:
            if isinstance(value, dict):
                kinds = set(map(type, value))
                has_plain_keys = kinds <= _PLAIN_KEYS
                if not has_plain_keys and _has_merging_keys(value, has_dates):
                    raise _same_keys(path)
                may_have_texts = is_parsed and any(issubclass(it, str | tuple) for it in kinds)
                if may_have_texts and _has_equal_texts(value, info.key_type):
                    raise _same_keys(path)
                if use is Use.STORED:
                    flat = {checked(stored_key(key)): item(each) for key, each in value.items()}
                    if len(flat) < len(value):
                        raise _same_keys(path)
                    return flat
                if has_plain_keys:
                    return {key: item(each) for key, each in value.items()}
                return {checked(key): item(each) for key, each in value.items()}
            return self._unexpected(value, "a dict", path)

        return flatten

    def _union(self, info: Any, path: str) -> Flatten:
        members = [self.of(each, path) for each in info.types]
        exact = {kind: member for kinds, member in members for kind in kinds}
        expected = " or ".join(kind.__name__ for kind in exact)
        # A union may gain a float or a Decimal, which must not take the numbers of earlier members.
        members.sort(key=lambda each: (Decimal in each[0], float in each[0]))
        without_decimal = members[:-1] if float in exact and Decimal in exact else members

        def flatten(value: Any) -> Any:
            if (member := exact.get(type(value))) is not None:
                return member(value)
            for kinds, member in members:
                if isinstance(value, kinds):
                    return member(value)
            for _, member in without_decimal if isinstance(value, int) else members:
                try:
                    if (converted := member(value)) is not value:
                        return converted
                except BadValue:
                    continue
            return self._unexpected(value, expected, path)

        return flatten

    def _record(self, info: Any, path: str) -> Flatten:
        kind, cuts = _class_of(info), self._use in (Use.RESULT, Use.DECODED)
        fields = []
        for each in info.fields:
            member = self.of(each.type, f"{path}.{each.name}")[1]
            fields.append((each.name, each.encode_name, _final_type(each.type), member))
        # msgspec leaves out the value `UNSET`, and does not report it as a field's default.
        optional = {
            each.name
            for each in info.fields
            if not each.required and each.default is each.default_factory is msgspec.NODEFAULT
        }

        members = {stored_name: member for _, stored_name, _, member in fields}

        def unrelated(value: Any) -> Any:
            if self._use is Use.RESULT and isinstance(value, dict):
                # Later code cuts it to the schema in force, and must get the same.
                value = with_plain_keys(value)
                return {at: each(value[at]) for at, each in members.items() if at in value}
            if self._use is not Use.STORED and isinstance(value, dict):
                return {at: members[at](it) if at in members else it for at, it in value.items()}
            return self._unexpected(value, kind.__name__, path)

        def check_subclass(value: Any) -> None:
            if not cuts:
                raise BadValue(
                    f"{path}: a {type(value).__name__} would come back as a {kind.__name__}; "
                    f"give {kind.__name__} the fields of its subclasses, as optional ones"
                )

        def flatten(value: Any) -> Any:
            if type(value) is not kind:
                if not isinstance(value, kind):
                    return unrelated(value)
                check_subclass(value)
            flat = {}
            for name, stored_name, final, member in fields:
                found = getattr(value, name)
                if type(found) is final:
                    flat[stored_name] = found
                elif found is not UNSET or name not in optional:
                    flat[stored_name] = member(found)
            return flat

        return flatten


def final_type(annotation: Any) -> type | None:
    """Return the annotated type if its instances need no conversion to plain form, or None."""
    return _final_type(type_info(annotation))


def _final_type(info: Any) -> type | None:
    return _FINAL.get(type(_bare(info)))


def _bare(info: Any) -> Any:
    while isinstance(info, types.Metadata):
        info = info.type
    return info


def _class_of(info: Any) -> type:
    kind: type = getattr(info.cls, "__origin__", info.cls)
    return kind


def _is_record(value: object) -> bool:
    return any(hasattr(value, each) for each in RECORD_MARKS)


def plain_of(value: object, path: str, depth: int) -> Any:
    """Return the plain form of a value without an annotation, which may nest `depth` levels.

    A record is refused, because no schema says which of its fields all nodes have. The keys of a
    dict are sorted, because their order may come from such fields.
    """
    if isinstance(value, enum.Enum):
        return plain_of(value._value_, path, depth)
    if isinstance(value, _FROZENDICT):
        return plain_of(dict(value), path, depth)
    if isinstance(value, set | frozenset):
        raise BadValue(f"{path}: a set has another order on each node, so sort it")
    if _is_record(value):
        raise BadValue(
            f"{path} must be a plain value, and a record's fields may differ between releases; "
            f"put the fields of {type(value).__name__} that you need into a list or a dict"
        )
    if not isinstance(value, tuple | list | dict):
        if (normal := _NORMAL.get(type(value))) is not None:
            value = normal(value, path)
        try:
            if isinstance(value, int | str):
                msgspec.msgpack.encode(value)
            return bytes(value) if isinstance(value, _BUFFERS) else to_plain(value)
        except TypeError as error:
            text = f"{path}: a {type(value).__name__} is no plain value, so convert it"
            raise BadValue(text) from error
        except OverflowError as error:
            raise BadValue(f"{path}: an int exceeds 64 bits; pass it as a string") from error
        except UnicodeError as error:
            raise BadValue(f"{path}: a string has a lone surrogate; pass it as bytes") from error
    if depth < 1:
        raise BadValue(f"{path}: its lists and dicts nest too deeply; pass it as a string")
    if not isinstance(value, dict):
        return [plain_of(each, path, depth - 1) for each in value]
    if any(isinstance(key, tuple) for key in value):
        raise BadValue(f"{path}: a tuple cannot be the key of a dict; use a list of pairs")
    # A key is a scalar, and so has no level left.
    pairs = [
        (plain_of(key, path, 0), plain_of(each, path, depth - 1)) for key, each in value.items()
    ]
    plain = dict(sorted(pairs, key=lambda pair: (type(pair[0]).__name__, pair[0])))
    if len(plain) < len(pairs):
        raise _same_keys(path)
    return plain


def _has_merging_keys(value: dict[Any, Any], has_dates: bool) -> bool:
    """Return whether two keys would arrive as one, such as an enum member and its value."""
    try:
        return len({_arriving(key, has_dates) for key in value}) < len(value)
    except PLAIN_ERRORS:
        # The key is not supported, which the encoder reports.
        return False


def _has_equal_texts(value: dict[Any, Any], key_type: Any) -> bool:
    """Return whether two keys are equal once parsed, such as "0.5" and "0.50" as decimals."""
    try:
        return len({_parsed(key, key_type) for key in value}) < len(value)
    except PLAIN_ERRORS:
        # The decoder refuses that key.
        return False


def _parsed(key: object, info: Any) -> object:
    for each in map(_bare, getattr(_bare(info), "types", [info])):
        if isinstance(key, str) and isinstance(each, _PARSED):
            return from_plain(str.__str__(key), scalar_type(each))
        if isinstance(key, datetime) and isinstance(each, types.DateTimeType):
            return _with_fixed_offset(key)
        if isinstance(key, tuple) and isinstance(each, types.TupleType):
            return tuple(map(_parsed, key, each.item_types))
        if isinstance(key, tuple) and isinstance(each, types.VarTupleType):
            return tuple(_parsed(item, each.item_type) for item in key)
    return key


def _arriving(key: object, has_dates: bool) -> object:
    if isinstance(key, tuple):
        return tuple(_arriving(each, has_dates) for each in key)
    if has_dates and isinstance(key, datetime) and key.utcoffset() is not None:
        return _with_fixed_offset(key)
    return to_plain(key)


def _with_fixed_offset(key: datetime) -> datetime:
    # Python compares the dates of one zone by their clock time, even if that does not exist.
    return key if (offset := key.utcoffset()) is None else key.replace(tzinfo=timezone(offset))


def _same_keys(path: str) -> BadValue:
    return BadValue(
        f"{path}: two keys of a dict have the same plain form or instant; use a list of pairs"
    )


def _normal_float(value: float, _: str) -> float:
    # The sign of a NaN depends on the processor.
    return NAN if math.isnan(value) else value


def _normal_datetime(value: datetime, _: str) -> datetime:
    # The text of a datetime has no seconds in its offset, which old dates of most zones need.
    offset = None if value.tzinfo is UTC else value.utcoffset()
    if not (offset and offset % _MINUTE):
        return value
    try:
        return value.astimezone(UTC)
    except OverflowError:
        # UTC has no date for `datetime.min` in an eastern zone, so round the offset up.
        rest = -offset % _MINUTE
        return (value + rest).replace(tzinfo=timezone(offset + rest))


def _normal_time(value: time, path: str) -> time:
    if (offset := value.utcoffset()) and offset % _MINUTE:
        raise BadValue(f"{path}: the offset of a time must be whole minutes")
    return value


_NORMAL: Final[dict[type, Callable[[Any, str], Any]]] = {
    float: _normal_float,
    datetime: _normal_datetime,
    time: _normal_time,
}


def _parts(info: Any) -> Iterator[Any]:
    waiting = [info]
    while waiting:
        yield (info := _bare(waiting.pop()))
        inner = (getattr(info, name, None) for name in ("item_type", "key_type", "value_type"))
        waiting += [each for each in inner if each is not None]
        waiting += [*getattr(info, "item_types", ()), *getattr(info, "types", ())]
        waiting += [each.type for each in getattr(info, "fields", ())]


def record_classes(annotation: Any) -> list[type]:
    """Return the classes of all records in an annotation."""
    return [_class_of(info) for info in _parts(type_info(annotation)) if hasattr(info, "fields")]


def has_post_init(annotation: Any) -> bool:
    """Return whether decoding a value runs application code that may change it."""
    return any(hasattr(kind, hook) for kind in record_classes(annotation) for hook in HOOKS)


def runs_code(annotation: Any) -> bool:
    """Return whether decoding a value runs the application's validators or hooks."""
    kinds = record_classes(annotation)
    fields = (each for kind in kinds for each in getattr(kind, "__attrs_attrs__", ()))
    has_pre_init = any(hasattr(kind, "__attrs_pre_init__") for kind in kinds)
    return has_pre_init or has_post_init(annotation) or any(each.validator for each in fields)


def changed_by_post_init(path: str) -> BadValue:
    """Return the error for a value that changes each time it is decoded."""
    return BadValue(
        f"{path}: __post_init__ changes the value each time it is read; let it only check or "
        "normalize the fields, and compute other values before you make the object"
    )


class Converter:
    """Checks and encodes the values of one annotation, under the schema in force.

    While an older schema is in force, a value loses the fields that this schema lacks.

    Attributes:
        rules: equal for two converters that give the same plain form for the same value.
        is_in_force: whether the schema in force has the annotation's own spec.
        runs_code: whether decoding runs validators or hooks of the application.
        stores_dicts: whether the value is stored and may hold a dict, as only a timer's can.
    """

    def __init__(
        self, annotation: Any, path: str, use: Use, own: TypeSpec, active: TypeSpec
    ) -> None:
        """Convert values of the spec `own`, whose spec in the active schema is `active`."""
        self.rules = annotation, None if active == own else active
        self.decode: Callable[[bytes], Any] = msgspec.msgpack.Decoder(annotation).decode
        self.is_in_force = active == own
        self._path, self._own, self._active = path, own, active
        self._older = None if active == own else strict_type(active) or type(None)
        self._flatten = flattener_in_force(annotation, path, use, active)
        self._flatten_decoded = flattener(annotation, path, Use.DECODED)
        self._has_records = any(each.kind == "record" for each in active.walk())
        self._has_post_init = has_post_init(annotation)
        self.runs_code = runs_code(annotation)
        # Flattening a stored value has checked its types; the decoder checks all else.
        is_limited = any(each.limits or each.values for each in own.walk())
        # Only results and arguments have dicts, whose keys msgspec may not be able to sort.
        is_row = use is Use.STORED and all(each.kind != "dict" for each in own.walk())
        is_flat = is_row and not (self.runs_code or is_limited or active != own)
        self._needs_decoding = not is_flat
        self._builtin_types = own.builtin_types()
        self._final = None if is_limited or active != own else final_type(annotation)
        self.stores_dicts = use is Use.STORED and any(it.kind == "dict" for it in active.walk())
        self._encode = encode_sorted if is_row else encode_as_given

    def encode(self, decoded: object) -> bytes:
        """Return the canonical bytes of a value that `decode` has returned."""
        plain = to_plain(self._flatten_decoded(decoded))
        return self._encode(plain if self._older is None else projected(plain, self._active))

    def checked(self, value: object) -> tuple[Any, bytes, Any]:
        """Validate a value; return its plain form, its bytes, and the value that they decode to.

        Raises `BadValue` if it does not fit the annotation under the schema in force.
        """
        try:
            if type(value) is self._final:
                plain = _to_builtins(value, builtin_types=self._builtin_types)
                return plain, encode_as_given(plain), value
            if self._older is not None:
                # Earlier code ignores the further keys of a dict, so they must not be checked.
                value = projected(value, self._active)
            plain = _to_builtins(self._flatten(value), builtin_types=BYTES)
            if self._older is not None:
                plain = projected(plain, self._active)
                from_plain(plain, self._older)
            content = self._encode(plain)
            decoded = self.decode(content)
        except (BadValue, RecursionError):
            raise
        except PLAIN_ERRORS as error:
            raise self._type_error(error) from error
        if self._has_post_init and self.encode(decoded) != content:
            # `check_stored` would take a key that the hook adds for a record's new field.
            if self.stores_dicts:
                raise changed_by_post_init(self._path)
            self.check_stored(content)
        return plain, content, decoded

    def checked_row(self, value: object) -> tuple[Any, bytes]:
        """Validate a row, and return its plain form and bytes, without decoding if possible."""
        if self._needs_decoding:
            return self.checked(value)[:2]
        try:
            plain = _to_builtins(self._flatten(value), builtin_types=self._builtin_types)
            return plain, encode_sorted(plain)
        except (BadValue, RecursionError):
            raise
        except PLAIN_ERRORS as error:
            raise self._type_error(error) from error

    def _type_error(self, error: Exception) -> BadValue:
        """Return the `BadValue` to raise for any conversion error, without the value in its text.

        Nodes with wider types refuse the same value in another step, and must raise the same class.
        """
        validator = ", or a validator refuses it" if self.runs_code else ""
        # The rest of the error's text may have the value.
        place = re.search(r" - at `\$([\w.\[\]]*)`$", str(error))
        at = f"; see {self._path}{place[1]}" if place else ""
        return BadValue(f"{self._path}: the value is no valid {self._active}{validator}{at}")

    def for_snapshot(self, decoded: object) -> bytes:
        """Return the bytes of a field's value in a snapshot. Only schema format 1 changes them."""
        return self.encode(decoded)

    def canonical(self, content: bytes) -> bytes:
        """Return the form of `content` that enters the digest. Only schema format 1 changes it."""
        return content

    def normalizer(self) -> Callable[[bytes], bytes] | None:
        """Return a function that removes unknown fields from stored bytes, or None if none can be.

        That function returns the same object if nothing is wrong.
        """
        if not self._has_records:
            return None
        check = msgspec.msgpack.Decoder(strict_type(self._active)).decode

        def normal(content: bytes) -> bytes:
            try:
                check(content)
            except PLAIN_ERRORS:
                return encode_sorted(projected(msgspec.msgpack.decode(content), self._active))
            return content

        return normal

    def check_stored(self, content: bytes) -> None:
        """Raise if the class's validators reject the stored `content`, or its hooks change it."""
        decoded = self.decode(content)
        if not self._has_post_init or (again := self.encode(decoded)) == content:
            return
        if self._canonical_form(again) == self._canonical_form(content):
            return
        # The hook may compute a field that earlier code has not stored.
        stored = projected(msgspec.msgpack.decode(content), self._own)
        normal = to_plain(from_plain(stored, self._strict))
        if not _agree(stored, normal, to_plain(self._flatten_decoded(decoded))):
            raise changed_by_post_init(self._path)

    @cached_property
    def _canonical_form(self) -> Callable[[bytes], bytes]:
        return canonical_form(self._own)

    @cached_property
    def _strict(self) -> Any:
        return strict_type(self._own)


def _agree(pattern: Any, first: Any, second: Any) -> bool:
    """Return whether two plain values are equal in the fields that `pattern` has."""
    if isinstance(pattern, dict) and isinstance(second, dict):
        shared = pattern.keys() & first.keys()
        return all(
            name in second and _agree(pattern[name], first[name], second[name]) for name in shared
        )
    if isinstance(pattern, list) and isinstance(second, list | tuple):
        return len(pattern) == len(second) and all(map(_agree, pattern, first, second))
    is_nan = first != first and second != second
    return is_nan or encode_as_given(first) == encode_as_given(second)
