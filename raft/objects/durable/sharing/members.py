"""Finds the attributes and the implicit methods of an object, without running its code."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from types import MemberDescriptorType
from typing import Any, Final

from raft.objects.table import MISSING

CONSTRUCTORS: Final = frozenset(
    "__new__ __init__ __post_init__ __attrs_pre_init__ __attrs_post_init__ model_post_init".split()
)
_NEVER_IN_CALLS: Final = ("__annotate", "__init_subclass__", "__set_name__", "__new_member__")
_INTERNAL_PREFIXES: Final = (
    *("_abc_", "_raft_", "_renamed", "_retired", "_class_plan"),
    *("_field", "_asdict", "_make", "_replace", "model_"),
)
_VALIDATORS: Final = (
    *("validators", "field_validators", "root_validators", "model_validators"),
    *("field_serializers", "model_serializers", "computed_fields"),
)


def variables_of(value: Any) -> dict[str, Any]:
    """Return the `__dict__` of an object that is no class."""
    with suppress(AttributeError):
        return {} if inspect.isclass(value) else object.__getattribute__(value, "__dict__")
    return {}


def look_up(value: Any, kind: type, name: str) -> list[Any]:
    """Return the object's own attribute or `MISSING`, and then those of `kind` and its bases."""
    return [_stored_attribute(value, name), *_definitions(kind, name)]


def is_lazy(value: Any) -> bool:
    """Return whether a module or a model of pydantic may compute the attributes that it lacks."""
    return "__getattr__" in variables_of(value) or hasattr(type(value), "__pydantic_private__")


def is_internal(name: str) -> bool:
    """Return whether an attribute is one that Python or a library adds to classes."""
    is_reserved = name.startswith("_") and name.endswith("_")
    return is_reserved or name.startswith(_INTERNAL_PREFIXES)


def _stored_attribute(value: Any, name: str) -> Any:
    """Return an attribute that the object has itself, or `MISSING`."""
    if isinstance(value, Enum) and name == "value":
        return value._value_
    if isinstance(value, tuple) and name in getattr(value, "_fields", ()):
        return getattr(value, name)
    for each in _definitions(type(value), name)[:1]:
        if type(each) is MemberDescriptorType:
            with suppress(AttributeError):
                return each.__get__(value)
    return variables_of(value).get(name, MISSING)


def _definitions(kind: type, name: str) -> list[Any]:
    """Return the members of a class and of its bases that have this name."""
    return [vars(each)[name] for each in kind.__mro__ if name in vars(each)]


def is_frozen(value: object) -> bool:
    """Return whether an assignment to an attribute of the object would raise."""
    kind = type(value)
    options = (getattr(kind, at, None) for at in ("__dataclass_params__", "__struct_config__"))
    is_frozen_attrs = getattr(kind.__setattr__, "__name__", "") == "_frozen_setattrs"
    return is_frozen_attrs or any(getattr(each, "frozen", False) for each in options)


def special_methods(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the methods of a class itself that Python or pydantic call without naming them."""
    decorators = vars(kind).get("__pydantic_decorators__")
    validators = {name for each in _VALIDATORS for name in getattr(decorators, each, ())}
    for name, each in vars(kind).items():
        is_special = name.startswith("__") or name in (*CONSTRUCTORS, *validators, "_missing_")
        is_method = callable(each) or isinstance(each, classmethod | property)
        if is_special and is_method and not name.startswith(_NEVER_IN_CALLS):
            yield name, each


def field_options(kind: type) -> Iterator[Any]:
    """Yield the defaults, factories, converters and validators of a record's fields."""
    for table in ("__dataclass_fields__", "__attrs_attrs__", "__pydantic_fields__"):
        fields = vars(kind).get(table, ())
        for field in fields.values() if isinstance(fields, dict) else fields:
            for name in ("default", "default_factory", "converter", "validator"):
                option = getattr(field, name, None)
                yield getattr(option, "factory", option)
