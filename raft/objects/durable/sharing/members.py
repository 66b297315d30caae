"""Finds the attributes and the implicit methods of an object, without running its code."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import os
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from itertools import filterfalse
from types import (
    BuiltinFunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodDescriptorType,
    WrapperDescriptorType,
)
from typing import Any, Final, get_args

from raft.objects.durable.sharing import libraries
from raft.objects.table import MISSING

CONSTRUCTORS: Final = frozenset(
    "__new__ __init__ __post_init__ __attrs_pre_init__ __attrs_post_init__ model_post_init".split()
)
_NEVER_IN_CALLS: Final = ("__annotate", "__init_subclass__", "__set_name__", "__new_member__")
_INTERNAL_PREFIXES: Final = (
    *("_abc_", "_raft_", "_sa_", "_renamed", "_retired", "_class_plan"),
    *("_field", "_asdict", "_make", "_replace", "model_"),
)
_VALIDATORS: Final = ("validators", "field_validators", "root_validators", "model_validators")
_SERIALIZERS: Final = ("field_serializers", "model_serializers", "computed_fields")
_NATIVE_MEMBERS: Final = (GetSetDescriptorType, MethodDescriptorType, WrapperDescriptorType)
_HEAP_TYPE: Final = 1 << 9
_IMMUTABLE_TYPE: Final = 1 << 8


def variables_of(value: Any) -> dict[str, Any]:
    """Return the `__dict__` of an object that is not a class."""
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


def used_in_calls(kind: type) -> list[tuple[str, Any]]:
    """Return the members of a class itself, except those that only its definition needs."""
    return [each for each in vars(kind).items() if not each[0].startswith(_NEVER_IN_CALLS)]


def special_methods(kind: type) -> Iterator[tuple[str, Any]]:
    """Yield the methods of a class itself that Python or pydantic call without naming them."""
    decorated = _decorated_names(kind, (*_VALIDATORS, *_SERIALIZERS))
    for name, each in used_in_calls(kind):
        is_special = name.startswith("__") or name in (*CONSTRUCTORS, *decorated, "_missing_")
        is_method = callable(each) or isinstance(each, classmethod | property)
        if is_special and is_method:
            yield name, each


def named_methods(kind: type) -> Iterator[str]:
    """Yield the names of the methods and properties that a class adds to its plain bases."""
    for base in filterfalse(libraries.is_plain_base, kind.__mro__):
        for name, each in vars(base).items():
            is_method = hasattr(type(each), "__get__") and not libraries.is_plain_descriptor(each)
            if is_method and not name.startswith("__"):
                yield name


def _decorated_names(kind: type, groups: tuple[str, ...]) -> set[str]:
    decorators = vars(kind).get("__pydantic_decorators__")
    return {name for each in groups for name in getattr(decorators, each, ())}


def constructing_names(kind: type) -> set[str]:
    """Return the names of the methods that run when a record is made, but not when it is read."""
    validators = {name for each in kind.__mro__ for name in _decorated_names(each, _VALIDATORS)}
    return {*CONSTRUCTORS, *validators} - {"model_post_init"}


def validates_assignments(kind: type) -> bool:
    """Return whether an assignment to a record's field may run a validator or a converter."""
    configs = (getattr(kind, each, {}) for each in ("model_config", "__pydantic_config__"))
    is_hooked = any(vars(each).get("__attrs_own_setattr__") for each in kind.__mro__)
    return is_hooked or any(each.get("validate_assignment") for each in configs)


def is_compiled(kind: type) -> bool:
    """Return whether a class is of an extension module, and so may have state and code unseen."""
    if kind.__flags__ & (_HEAP_TYPE | _IMMUTABLE_TYPE) != _HEAP_TYPE:
        return True
    for name, each in vars(kind).items():
        if type(each) is BuiltinFunctionType and each.__self__ is kind:
            return True
        # A class statement makes these two descriptors, and those of its slots.
        is_native = type(each) in _NATIVE_MEMBERS and name not in ("__dict__", "__weakref__")
        if is_native and each.__objclass__ is kind:
            return True
    return False


def field_options(kind: type) -> Iterator[Any]:
    """Yield the defaults, factories, converters and validators of a record's fields."""
    yield from vars(kind).get("_field_defaults", {}).values()
    declared = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else ()
    for field in *declared, *vars(kind).get("__attrs_attrs__", ()):
        for name in ("default", "default_factory", "converter", "validator"):
            option = getattr(field, name, None)
            option = getattr(option, "factory", option)
            is_of_attrs = type(option).__module__.partition(".")[0] == "attr"
            if option is not dataclasses.MISSING and not is_of_attrs:
                yield option
    # pydantic copies its defaults.
    for field in vars(kind).get("__pydantic_fields__", {}).values():
        yield field.default_factory
        yield from (getattr(each, "func", None) for each in field.metadata)


def nested_models(kind: type) -> list[type]:
    """Return the classes of which a model of pydantic makes objects for its fields."""
    hints = [each.annotation for each in vars(kind).get("__pydantic_fields__", {}).values()]
    for each in hints:
        hints += get_args(each)
    return [each for each in hints if inspect.isclass(each)]


def only_result(function: Any) -> list[Any]:
    """Return the result of a cached function without parameters, if it is in the cache."""
    is_cached = not function.__wrapped__.__code__.co_argcount and function.cache_info().currsize
    return [function()] if is_cached else []


def is_collection(value: object) -> bool:
    """Return whether an object is a collection whose behaviour is known."""
    is_tuple = isinstance(value, tuple) and not isinstance(value, Enum)
    return is_tuple or type(value) in (frozenset, *libraries.MUTABLE_COLLECTIONS)


def items_of(collection: Any) -> list[Any]:
    """Return the items of a collection, or its keys and values."""
    if collection is os.environ:
        return []
    return [*collection, *(collection.values() if type(collection) in libraries.MAPPINGS else ())]


def items_at(collection: Any, key: ast.AST) -> list[Any]:
    """Return the items that a look-up of `key` may give."""
    if type(collection) is dict and isinstance(key, ast.Constant):
        return [collection.get(key.value)]
    return items_of(collection)


def is_generated(function: Any) -> bool:
    """Return whether a function is a special method that a decorator such as `dataclass` wrote."""
    code = getattr(function, "__code__", None)
    is_special = code is not None and code.co_filename[:1] == "<" and code.co_name[:2] == "__"
    # attrs fills cached properties in this one.
    return is_special and function.__name__ != "__getattr__"
