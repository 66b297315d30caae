"""Conversion between annotated values and plain ones, in which a record is a map by field name.

Nothing is checked while a value is dumped. Instead `checked` loads it again, and compares.
A stored record is loaded without its `__init__`, so validators never make a row unreadable.
"""

from __future__ import annotations

import collections.abc
import dataclasses
import enum
import sys
import types
import typing
from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property, partial
from typing import Any, Final, get_args, get_origin, get_type_hints
from uuid import UUID

import attrs
import msgspec
from msgspec.structs import replace

from raft.objects.durable.shapes import Misfit, Part, Shape, counterpart

TAG: Final = "$type"
DEFAULTS: Final = "$defaults"
"""In an argument, the fields that have their defaults, which an older node may ignore."""
READ, VERIFY, ARGUMENT = range(3)
"""How much a load checks: types; also `msgspec.Meta`; also validators and unknown fields."""

pack: Final = msgspec.msgpack.Encoder().encode
unpack: Final = msgspec.msgpack.Decoder().decode
_set: Final = object.__setattr__


class Notes:
    """What the loads of one command have found.

    Attributes:
        unknown: each record that had fields unknown to this code, and those fields, by its `id`.
        is_exact: whether every record had exactly the fields of this code.
    """

    __slots__ = ("is_exact", "level", "unknown")

    def __init__(self, level: int = READ, unknown: dict[int, Any] | None = None) -> None:
        self.level, self.unknown, self.is_exact = level, unknown, True


READING, VERIFYING, CONSTRUCTING = Notes(READ), Notes(VERIFY), Notes(ARGUMENT)


class Node:
    """The converter for one annotation; as it stands, for `Any`.

    Attributes:
        exact: a class whose instances are their own plain form.
        plain: the classes of its plain forms, and `classes` those of its values.
    """

    kind = "any"
    exact: Any = None
    plain: tuple[type, ...] = ()
    classes: Any = object
    items: tuple[Node, ...] = ()
    is_mutable = True

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """Return the plain form. `old` is the plain value that it replaces, or None."""
        return value

    def load(self, plain: Any, notes: Notes) -> Any:
        """Return the value, or raise `Misfit`."""
        return plain

    def shape(self, within: tuple[Node, ...] = ()) -> Shape:
        """Describe the annotation as data."""
        return Shape(self.kind, tuple(each.shape(within) for each in self.items))

    def learn(self, recorded: Shape) -> None:
        """Take from the recorded shape what older rows leave out."""
        if found := counterpart(Shape(self.kind), recorded):
            for item, shape in zip(self.items, found.items, strict=False):
                item.learn(shape)

    def misfit(self, found: object) -> Misfit:
        """Return the error for a value of another type."""
        return Misfit(f"expected {self.shape()}, got {type(found).__name__}")


class Scalar(Node):
    """A number, a string, a date or the like."""

    is_mutable = False

    def __init__(self, kind: type) -> None:
        self.kind, self.classes = kind.__name__.removesuffix("Type"), kind
        self.exact = kind if kind in _NATIVE else None
        self.plain = (self.exact or str,)

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        return msgspec.to_builtins(value) if self.exact is None else value

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        try:
            return msgspec.convert(plain, self.classes)
        except msgspec.ValidationError:
            raise self.misfit(plain) from None


class Choice(Node):
    """An enum, which is stored by value, or a Literal."""

    kind, is_mutable = "enum", False

    def __init__(self, choices: list[Any], cls: Any = None) -> None:
        self.by_value = {getattr(each, "value", each): each for each in choices}
        self.cls, self.plain = cls, tuple({type(each): 0 for each in self.by_value})
        self.classes = tuple(map(type, choices))
        if not {*self.plain} <= {*_NATIVE}:
            raise Misfit("the values of an enum must be strings or numbers")

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        return value.value if isinstance(value, enum.Enum) else value

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        try:
            return self.by_value[plain] if self.cls is None else self.cls(plain)
        except (KeyError, TypeError, ValueError):
            raise Misfit(f"it is no member of {self.shape()}") from None

    def shape(self, within: tuple[Node, ...] = ()) -> Shape:
        """See `Node`."""
        members = {name: it.value for name, it in getattr(self.cls, "__members__", {}).items()}
        return Shape("enum", values=tuple(self.by_value), members=members)


class Collection(Node):
    """A list, a set, or a tuple of any length."""

    plain = (list, tuple)

    def __init__(self, cls: type, item: Node) -> None:
        self.kind, self.items = "set" if cls in (set, frozenset) else "list", (item,)
        self.cls, self.is_mutable = cls, item.is_mutable or cls in (list, set)
        self.classes = (set, frozenset) if self.kind == "set" else (list, tuple)

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        (item,) = self.items
        found = [it if type(it) is item.exact else item.dump(it, notes, None) for it in value]
        return tuple(sorted(found, key=pack) if self.kind == "set" else found)

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        if type(plain) not in self.plain:
            raise self.misfit(plain)
        (item,) = self.items
        return self.cls([it if type(it) is item.exact else item.load(it, notes) for it in plain])


class Fixed(Node):
    """A tuple of a fixed length."""

    kind, plain, classes = "tuple", (list, tuple), (list, tuple)

    def __init__(self, items: list[Node]) -> None:
        self.items, self.is_mutable = tuple(items), any(each.is_mutable for each in items)

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        olds = old if type(old) is list and len(old) == len(value) else [None] * len(value)
        return tuple(it.dump(v, notes, o) for it, v, o in zip(self.items, value, olds, strict=True))

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        if type(plain) not in self.plain or len(plain) != len(self.items):
            raise self.misfit(plain)
        return tuple([it.load(each, notes) for it, each in zip(self.items, plain, strict=True)])


class Dict(Node):
    """A mapping."""

    kind, plain, classes = "dict", (dict,), Mapping

    def __init__(self, cls: type, key: Node, item: Node) -> None:
        self.cls, self.items = cls, (key, item)

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        (key, item), found, olds = self.items, {}, old if type(old) is dict else {}
        for at, each in value.items():
            at = at if type(at) is key.exact else key.dump(at, notes, None)
            found[at] = each if type(each) is item.exact else item.dump(each, notes, olds.get(at))
        return found

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        if type(plain) is not dict:
            raise self.misfit(plain)
        (key, item), found = self.items, self.cls()
        for at, each in plain.items():
            at = at if type(at) is key.exact else key.load(at, notes)
            found[at] = each if type(each) is item.exact else item.load(each, notes)
        return found


class Union(Node):
    """Members differ in their plain class, except for records, which carry their class's name."""

    kind = "union"

    def __init__(self, items: list[Node]) -> None:
        self.items, self.is_mutable = tuple(items), any(each.is_mutable for each in items)
        records = [each for each in items if isinstance(each, Record)]
        self.by_tag: dict[Any, Node] = {it.tag: it for it in records} if records[1:] else {}
        self.by_class = {each.classes: each for each in items}
        self.by_plain: dict[type, Node] = {}
        for each in items:
            for cls in each.plain or _NATIVE:
                if self.by_plain.setdefault(cls, each) is not each and not (
                    each in records and self.by_plain[cls] in records
                ):
                    raise Misfit(f"two members of a union are both stored as {cls.__name__}")
        for cls, wider in (int, Decimal), (int, float):
            if wider in self.by_class:
                self.by_plain.setdefault(cls, self.by_class[wider])

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        fitting = (each for each in self.items if isinstance(value, each.classes))
        if (item := self.by_class.get(type(value)) or next(fitting, None)) is None:
            return value
        if not (self.by_tag and isinstance(item, Record)):
            return item.dump(value, notes, old)
        is_same = type(old) is dict and self.by_tag.get(old.get(TAG)) is item
        return {**item.dump(value, notes, old if is_same else None), TAG: item.tag}

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        is_tagged = self.by_tag and type(plain) is dict
        item = self.by_tag.get(plain.get(TAG)) if is_tagged else self.by_plain.get(type(plain))
        if item is None:
            raise self.misfit(plain)
        return item.load(plain, notes)

    def shape(self, within: tuple[Node, ...] = ()) -> Shape:
        """See `Node`."""
        tagged = [*self.by_tag.values()]
        found = (replace(it.shape(within), tagged=it in tagged) for it in self.items)
        return Shape("union", tuple(found))

    def learn(self, recorded: Shape) -> None:
        """See `Node`."""
        for item, own in zip(self.items, self.shape().items, strict=True):
            if found := counterpart(own, recorded):
                item.learn(found)
                if own.tagged and (found.bare or not found.tagged):
                    self.by_tag[None] = item


class Constrained(Node):
    """A type with a `msgspec.Meta`, which is checked when a value is written or given."""

    def __init__(self, inner: Node, hint: Any) -> None:
        self.inner, self.hint, self.is_mutable = inner, hint, inner.is_mutable
        self.plain, self.classes = inner.plain, inner.classes
        vars(self).update(dump=inner.dump, shape=inner.shape, learn=inner.learn)

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        if notes.level:
            msgspec.convert(plain, self.hint)
        return self.inner.load(plain, notes)


class Adapted(Node):
    """A type that only pydantic knows, such as a URL, in one of its models."""

    plain = (str,)

    def __init__(self, hint: Any) -> None:
        self.adapter = sys.modules["pydantic"].TypeAdapter(hint)
        self.kind = getattr(hint, "__name__", "adapted")

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        return self.adapter.dump_python(value, mode="json")

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        return self.adapter.validate_python(plain)


class Record(Node):
    """An attrs class, a dataclass, a msgspec Struct, a NamedTuple or a pydantic model."""

    kind, plain = "record", (dict,)

    def __init__(self, cls: Any, compiler: Compiler) -> None:
        self.classes, self.tag = cls, compiler.renamed.get(cls.__name__, cls.__name__)
        found, self.is_model = _described(cls), _is_model(cls)
        self.defaults, self.restore, self.construct, is_frozen = found[1:]
        self.is_mutable, self.first_defaults = not is_frozen, dict[str, bytes]()
        compiler.records[cls] = self
        self.parts = [
            (name, compiler.stored_name(cls, name), compiler.node(hint, self.is_model))
            for name, hint in found[0].items()
        ]
        self.is_mutable |= any(node.is_mutable for _, _, node in self.parts)
        self.known = {TAG, *(stored for _, stored, _ in self.parts)}
        caches = (
            at for it in cls.__mro__ for at, m in vars(it).items() if type(m) is cached_property
        )
        self.attributes = {*found[0], *caches} if cls.__dictoffset__ else None

    def dump(self, value: Any, notes: Notes, old: Any) -> Any:
        """See `Node`."""
        if not isinstance(value, self.classes):
            raise self.misfit(value)
        if self.attributes and not vars(value).keys() <= self.attributes:
            raise Misfit(f"{min(vars(value).keys() - self.attributes)} is no field of {self.tag}")
        plain, old = {}, old if type(old) is dict and old.get(TAG, self.tag) == self.tag else None
        for name, stored, node in self.parts:
            each = getattr(value, name)
            if type(each) is not node.exact:
                each = node.dump(each, notes, old and old.get(stored))
            plain[stored] = each
        if notes.level == ARGUMENT and self.defaults:
            self._mark_defaults(value, plain)
        # A loaded record keeps its own unknown fields, and a new one those of its predecessor.
        if notes.unknown and id(value) in notes.unknown:
            plain |= notes.unknown[id(value)][1]
        elif old and not old.keys() <= self.known:
            plain |= {name: each for name, each in old.items() if name not in self.known}
        return plain

    def _mark_defaults(self, value: Any, plain: dict[str, Any]) -> None:
        for name, stored, _ in self.parts:
            if name in self.defaults and getattr(value, name) == self.defaults[name]():
                if self.is_model and name not in value.model_fields_set:
                    # A command may ask which fields the caller has set.
                    del plain[stored]
                else:
                    plain.setdefault(DEFAULTS, []).append(stored)

    def load(self, plain: Any, notes: Notes) -> Any:
        """See `Node`."""
        if type(plain) is not dict:
            raise self.misfit(plain)
        values, count = {}, len(plain)
        try:
            for name, stored, node in self.parts:
                if stored in plain:
                    each, count = plain[stored], count - 1
                    values[name] = each if type(each) is node.exact else node.load(each, notes)
                elif stored in self.first_defaults:
                    values[name] = node.load(unpack(self.first_defaults[stored]), notes)
                    notes.is_exact = False
                elif name in self.defaults:
                    if not (self.is_model and notes.level == ARGUMENT):
                        values[name], notes.is_exact = self.defaults[name](), False
                else:
                    raise Misfit("it is missing")
        except Misfit as error:
            raise Misfit(f"{name}: {error}") from None
        made = (self.construct if notes.level == ARGUMENT else self.restore)(values)
        if count:
            unknown = {name: each for name, each in plain.items() if name not in self.known}
            if plain.get(TAG, self.tag) != self.tag:
                raise Misfit(f"expected {self.tag}, got another record")
            if notes.level == ARGUMENT:
                for name in unknown.keys() - {DEFAULTS, *plain.get(DEFAULTS, ())}:
                    raise Misfit(f"{self.tag} has no field {str(name)[:100]}")
            if unknown and notes.unknown is not None:
                notes.unknown[id(made)] = made, unknown
            notes.is_exact = False
        return made

    def shape(self, within: tuple[Node, ...] = ()) -> Shape:
        """See `Node`."""
        if self in within:
            return Shape("recursion", name=self.tag)
        fields = {}
        for name, stored, node in self.parts:
            make = self.defaults.get(name)
            found = {pack(node.dump(make(), READING, None)) for _ in range(2)} if make else ()
            default = found.pop() if len(found) == 1 else b""
            fields[stored] = Part(node.shape((*within, self)), bool(default), default)
        return Shape("record", fields=fields, name=self.tag)

    def learn(self, recorded: Shape) -> None:
        """See `Node`."""
        found = counterpart(Shape("record", name=self.tag), recorded)
        for _, stored, node in self.parts if found else ():
            if (part := found.fields.get(stored)) is not None:  # type: ignore[union-attr]
                node.learn(part.shape)
                if part.default:
                    self.first_defaults[stored] = part.default


def _is_model(cls: Any) -> bool:
    pydantic = sys.modules.get("pydantic")
    return pydantic is not None and issubclass(cls, pydantic.BaseModel)


def _is_record(cls: Any) -> bool:
    is_named = issubclass(cls, msgspec.Struct) or hasattr(cls, "_field_defaults")
    return is_named or attrs.has(cls) or dataclasses.is_dataclass(cls) or _is_model(cls)


def _constant(value: object) -> Callable[[], object]:
    return lambda: value


def _described(cls: Any) -> tuple[dict[str, Any], dict[str, Any], Any, Any, bool]:
    """Return a record's annotations, its default factories, two constructors, and if it is frozen.

    The first constructor is for stored values, and the second runs the validators.
    """
    if _is_model(cls):
        fields = cls.model_fields
        optional = {at: it for at, it in fields.items() if not it.is_required()}
        defaults: dict[str, Any] = {
            at: partial(it.get_default, call_default_factory=True) for at, it in optional.items()
        }
        validate = partial(cls.model_validate, by_alias=False, by_name=True)
        hints, is_frozen = (
            {at: it.annotation for at, it in fields.items()},
            cls.model_config.get("frozen"),
        )
        return hints, defaults, lambda values: cls.model_construct(**values), validate, is_frozen
    return _described_class(cls)


def _described_class(cls: Any) -> tuple[dict[str, Any], dict[str, Any], Any, Any, bool]:
    hints, defaults, aliases = get_type_hints(cls, include_extras=True), dict[str, Any](), {}
    if hasattr(cls, "_field_defaults"):
        defaults = {at: _constant(it) for at, it in cls._field_defaults.items()}
        return hints, defaults, lambda it: cls(**it), lambda it: cls(**it), True
    is_struct = issubclass(cls, msgspec.Struct)
    listed: Any = (
        msgspec.structs.fields
        if is_struct
        else attrs.fields
        if attrs.has(cls)
        else dataclasses.fields
    )
    absent = (attrs.NOTHING, dataclasses.MISSING, msgspec.NODEFAULT)
    for each in (fields := listed(cls)):
        factory = getattr(each.default, "factory", None) or getattr(
            each, "default_factory", absent[0]
        )
        if hasattr(each.default, "is_required"):
            # The `Field` of a pydantic dataclass.
            get = partial(each.default.get_default, call_default_factory=True)
            defaults |= {} if each.default.is_required() else {each.name: get}
        elif not any(factory is it for it in absent):
            defaults |= {} if getattr(each.default, "takes_self", False) else {each.name: factory}
        elif not any(each.default is it for it in absent):
            defaults[each.name] = _constant(each.default)
        if getattr(each, "init", True):
            aliases[each.name] = getattr(each, "alias", each.name)

    def construct(values: dict[str, Any]) -> Any:
        return cls(**{alias: values[name] for name, alias in aliases.items()})

    def restore(values: dict[str, Any]) -> Any:
        made = cls.__new__(cls)
        for name, value in values.items():
            _set(made, name, value)
        return made

    options = getattr(cls, "__struct_config__", None) or getattr(cls, "__dataclass_params__", None)
    is_frozen = options.frozen if options else "frozen" in cls.__setattr__.__name__
    hints = {each.name: hints.get(each.name, Any) for each in fields}
    return hints, defaults, construct if is_struct else restore, construct, is_frozen


_NATIVE: Final = (types.NoneType, bool, int, float, str, bytes)
_SCALARS: Final = (*_NATIVE, Decimal, UUID, datetime, date, time, timedelta)
_CONCRETE: Final = {collections.abc.Sequence: tuple, collections.abc.Set: frozenset, Mapping: dict}


class Compiler:
    """Makes the `Node` of an annotation."""

    def __init__(self, renamed: Mapping[str, str]) -> None:
        self.renamed, self.records = renamed, dict[type, Record]()

    def stored_name(self, cls: type, name: str) -> str:
        """Return the name that a record's field had at first."""
        found = (self.renamed.get(f"{each.__name__}.{name}") for each in cls.__mro__)
        return next(filter(None, found), name)

    def node(self, hint: Any, is_in_model: bool = False) -> Node:
        """Return the converter for `hint`; raise `Misfit` if there is none."""
        hint = types.NoneType if hint is None else getattr(hint, "__supertype__", hint)
        origin, given = get_origin(hint) or hint, get_args(hint)
        origin, inner = _CONCRETE.get(origin, origin), partial(self.node, is_in_model=is_in_model)
        if origin is typing.Annotated:
            has_limits = any(isinstance(each, msgspec.Meta) for each in given[1:])
            return Constrained(inner(given[0]), hint) if has_limits else inner(given[0])
        if hint in (Any, object):
            return Node()
        if hint in _SCALARS:
            return Scalar(hint)
        if origin in (typing.Union, types.UnionType):
            return Union([*map(inner, given)])
        if origin is typing.Literal:
            return Choice([*given])
        if origin is tuple and given and given[-1] is not ...:
            return Fixed([*map(inner, given)])
        if origin in (list, tuple, set, frozenset):
            return Collection(origin, inner(given[0] if given else Any))
        if origin is dict:
            return Dict(origin, *map(inner, given or (Any, Any)))
        if isinstance(hint, enum.EnumType):
            return Choice([*hint], hint)
        if isinstance(hint, type) and _is_record(hint):
            return self.records.get(hint) or Record(hint, self)
        if is_in_model:
            return Adapted(hint)
        raise Misfit(f"{hint} cannot be stored; use a record, a collection, an enum or a scalar")


def checked(node: Node, value: Any, plain: Any, notes: Notes = VERIFYING) -> Any:
    """Load `plain`, which was made from `value`; raise `Misfit` unless that gives the same."""
    if (found := node.load(plain, notes)) != value and not _is_same(value, found):
        raise Misfit(f"this {type(value).__name__} would come back as another value")
    return found


def _is_same(one: Any, other: Any) -> bool:
    """Compare by content, for where `==` does not: NaN, a repeated hour, or a class without it."""
    if isinstance(one, list | tuple) and isinstance(other, list | tuple):
        return len(one) == len(other) and all(map(_is_same, one, other))
    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(_is_same(one[at], other[at]) for at in one)
    if type(one) is type(other) and type(one) in (float, Decimal, datetime):
        return str(one) == str(other)
    if type(one) is type(other) and _is_record(type(one)) and not _is_model(type(one)):
        names = _described(type(one))[0]
        return all(_is_same(getattr(one, at), getattr(other, at)) for at in names)
    if type(one) is type(other) and _is_model(type(one)):
        return _is_same(dict(one), dict(other))
    return bool(one == other)
