"""One description for the six kinds of record classes.

Those are attrs classes, dataclasses, msgspec Structs, NamedTuples, TypedDicts and pydantic models.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Mapping
from functools import cached_property, lru_cache
from typing import Any, Final

import attrs
import msgspec
from attrs import Factory, define

from raft.objects.durable.reader.names import outer_names
from raft.objects.durable.values.pydantic_support import Model, facts_of, is_model
from raft.objects.durable.values.specs import ValueTypeError

Make = Callable[[dict[str, Any]], Any]
"""Returns a record with the given fields."""

_set: Final = object.__setattr__
_set_class: Final = vars(object)["__class__"].__set__
_ABSENT: Final = (attrs.NOTHING, dataclasses.MISSING, msgspec.NODEFAULT)
_HOLDING_DATA: Final = (BaseException, bytes, dict, float, frozenset, int, list, set, str, tuple)


@define
class Attribute:
    """A field of a record class.

    Attributes:
        default: returns its default; None if it has none, or one that depends on other fields.
        factory: the application's function behind `default`, or None for a constant.
        is_required: whether a caller must give it.
        encoded_name: the name that a Struct gives it in its own encoding.
        aliases: further names under which a caller may give it.
        is_parameter: whether the constructor takes it.
    """

    default: Callable[[], Any] | None = None
    factory: Any = None
    is_required: bool = True
    encoded_name: str = ""
    aliases: tuple[str, ...] = ()
    is_parameter: bool = True

    @classmethod
    def constant(cls, value: object) -> Attribute:
        """Return a field with a constant default."""
        return cls(lambda: value, is_required=False)


@define
class RecordClass:
    """How to take a record apart, and how to make one.

    Attributes:
        restore: makes a stored record. It runs neither `__init__` nor validators, so that a new
            validator cannot make a row unreadable, and no converter runs twice.
        construct: makes a record as the application would.
        assign: sets an attribute, even of a frozen record.
        discriminator: the key and the value by which a tagged Struct names its class.
        is_in_dict: whether a record is nothing but its fields in its `__dict__`.
    """

    style: str
    attributes: dict[str, Attribute]
    restore: Make
    construct: Make
    is_frozen: bool = False
    assign: Callable[[Any, str, Any], None] = _set
    discriminator: Mapping[str, Any] = Factory(dict)
    model: Model | None = None
    is_in_dict: bool = False

    @cached_property
    def parts(self) -> tuple[str, ...]:
        """The names of all attributes that make up a record's value."""
        return (*self.attributes, *(self.model.hidden if self.model else ()))


def _record_class(cls: Any) -> RecordClass | None:
    """Return the description of a record class, or None for any other class."""
    if issubclass(cls, dict) and hasattr(cls, "__required_keys__"):
        keys = {name: Attribute() for name in (*cls.__required_keys__, *cls.__optional_keys__)}
        return RecordClass("dict", keys, dict, dict)
    if issubclass(cls, tuple) and hasattr(cls, "_field_defaults"):
        return _of_named_tuple(cls)
    if issubclass(cls, _HOLDING_DATA):
        return None
    if issubclass(cls, msgspec.Struct):
        return _of_struct(cls)
    if is_model(cls):
        return _of_model(cls)
    return _of_class(cls) if attrs.has(cls) or dataclasses.is_dataclass(cls) else None


record_class: Final[Callable[[type], RecordClass | None]] = lru_cache(4096)(_record_class)


def _of_named_tuple(cls: Any) -> RecordClass:
    names, defaults = cls._fields, cls._field_defaults
    found = {
        at: Attribute.constant(defaults[at]) if at in defaults else Attribute() for at in names
    }

    def restore(values: dict[str, Any]) -> Any:
        return tuple.__new__(cls, [values[name] for name in names])

    return RecordClass("tuple", found, restore, lambda values: cls(**values), is_frozen=True)


def _of_struct(cls: Any) -> RecordClass:
    names, defaults, found = cls.__struct_fields__, cls.__struct_defaults__, {}
    padded = (msgspec.NODEFAULT,) * (len(names) - len(defaults)) + defaults
    for name, encoded, default in zip(names, cls.__struct_encode_fields__, padded, strict=True):
        found[name] = _attribute(default, getattr(default, "factory", None))
        found[name].encoded_name = encoded
    plain = cls
    if hasattr(cls, "__post_init__"):
        # A Struct cannot be made without its hook, but a subclass can, and then changes its class.
        plain = type(cls)(cls.__name__, (cls,), {"__post_init__": lambda _: None})

    def restore(values: dict[str, Any]) -> Any:
        made = plain(**values)
        if plain is not cls:
            _set_class(made, cls)
        return made

    config, assign = cls.__struct_config__, msgspec.structs.force_setattr
    tag = {} if config.tag is None else {config.tag_field: config.tag}
    return RecordClass("struct", found, restore, lambda it: cls(**it), config.frozen, assign, tag)


def _of_model(cls: Any) -> RecordClass:
    try:
        model = Model(cls)
    except NameError as error:
        raise unresolved(error) from error
    if None in model.fields.values():
        raise ValueTypeError("the installed pydantic is too old", "install pydantic 2.11 or later")
    found = {name: Attribute(**each._asdict()) for name, each in model.fields.items()}
    return RecordClass("model", found, model.restore, model.construct, model.is_frozen, model=model)


def _attribute(default: Any, factory: Any) -> Attribute:
    if (facts := facts_of(default)) is not None:
        return Attribute(**facts._asdict())
    if getattr(default, "takes_self", False):
        return Attribute(is_required=False)
    if factory is not None and not any(factory is each for each in _ABSENT):
        return Attribute(factory, factory, is_required=False)
    return Attribute() if any(default is each for each in _ABSENT) else Attribute.constant(default)


def _of_class(cls: Any) -> RecordClass:
    """Describe an attrs class or a dataclass."""
    is_attrs, found, parameters = attrs.has(cls), {}, {}
    fields: Any = attrs.fields(cls) if is_attrs else dataclasses.fields(cls)
    for each in fields:
        is_made = isinstance(each.default, attrs.Factory)  # type: ignore[arg-type]
        factory = each.default.factory if is_made else getattr(each, "default_factory", None)
        found[each.name] = attribute = _attribute(each.default, factory)
        attribute.is_required &= each.init
        attribute.is_parameter = each.init
        if each.init:
            parameters[each.name] = each.alias if is_attrs else (*attribute.aliases, each.name)[0]
    caches_hash = "_attrs_cached_hash" in (outer_names(cls.__hash__) or ())
    assign: Any = setattr if cls.__setattr__ is _set else _set
    has_own_names = all(parameters.get(name) == name for name in found)

    def restore(values: dict[str, Any]) -> Any:
        made = object.__new__(cls)
        for name, value in values.items():
            assign(made, name, value)
        if caches_hash:
            _set(made, "_attrs_cached_hash", None)
        return made

    def construct(values: dict[str, Any]) -> Any:
        if has_own_names:
            return cls(**values)
        made = cls(**{parameters[name]: it for name, it in values.items() if name in parameters})
        for name in values.keys() - parameters.keys():
            _set(made, name, values[name])
        return made

    is_frozen = (
        "frozen" in cls.__setattr__.__name__ if is_attrs else cls.__dataclass_params__.frozen
    )
    members = (inspect.getattr_static(cls, name, None) for name in found)
    is_plain = cls.__dictoffset__ and not (
        caches_hash or any(map(inspect.isdatadescriptor, members))
    )
    return RecordClass("class", found, restore, construct, is_frozen, is_in_dict=bool(is_plain))


def cached_names(cls: type) -> set[str]:
    """Return the names of the cached properties of a class, which are not part of its value."""
    return {
        name
        for base in cls.__mro__
        for name, member in vars(base).items()
        if any(each.__name__ == cached_property.__name__ for each in type(member).__mro__)
    }


def unresolved(error: Exception) -> ValueTypeError:
    """Return the error for an annotation that cannot be evaluated."""
    return ValueTypeError(
        f"an annotation cannot be resolved ({str(error).splitlines()[0]})",
        "define or import its types at the top level of the module",
    )
