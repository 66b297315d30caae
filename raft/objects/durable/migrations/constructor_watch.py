"""Finds the stored values that a migration has passed through a validator a second time.

A migration that returns `dict(Card(**row))` gives only a dict, which looks like deliberate changes.
So if the migration can reach a class whose constructor changes values, a profile function notes
the instances that it builds. Only such a migration pays for that, and only in its own thread.
"""

from __future__ import annotations

import sys
from functools import lru_cache
from types import FrameType
from typing import Any, Final

import attrs

from raft.objects.durable.values.pydantic_support import changes_values, validates_fields
from raft.objects.durable.values.record_classes import record_class

_CONSTRUCTORS: Final = ("__init__", "__post_init__")
_VALIDATORS: Final = ("model_validate", "model_validate_json", "validate_python", "validate_json")
_NAMES: Final = frozenset(_CONSTRUCTORS + _VALIDATORS)


@lru_cache(1024)
def may_change_values(cls: Any) -> bool:
    """Return whether the constructor of a record class does more than to assign its arguments."""
    if (described := record_class(cls)) is None or not described.attributes:
        return False
    if validates_fields(cls):
        return changes_values(cls)
    code = getattr(cls.__init__, "__code__", None)
    return (
        any(hasattr(cls, each) for each in ("__post_init__", "__attrs_post_init__"))
        or not all(each.is_parameter for each in described.attributes.values())
        or (attrs.has(cls) and any(each.converter for each in attrs.fields(cls)))
        or (code is not None and not code.co_filename.startswith("<"))
    )


class ConstructorWatch:
    """Notes the instances of `classes` that this thread builds between `start` and `stop`."""

    def __init__(self) -> None:
        self.classes: set[type] = set()
        self.built: list[Any] = []
        self._is_on = False
        self._other: Any = None

    def start(self) -> None:
        """Begin, unless there is nothing to watch."""
        if self.classes and not self._is_on:
            self._is_on, self._other = True, sys.getprofile()
            sys.setprofile(self._hear)

    def stop(self) -> None:
        """End, and give the thread back to the application's profiler, if it has one."""
        if self._is_on:
            self._is_on = False
            sys.setprofile(self._other if callable(self._other) else None)
            if hasattr(self._other, "enable"):
                self._other.enable()

    def _hear(self, frame: FrameType, event: str, result: object) -> None:
        if event == "return" and (code := frame.f_code).co_name in _NAMES and code.co_argcount:
            is_own = code.co_name in _CONSTRUCTORS
            made = frame.f_locals.get(code.co_varnames[0]) if is_own else result
            if type(made) in self.classes:
                self._note(made)

    def _note(self, value: Any) -> None:
        """Note a record and those within it, which pydantic builds without a frame."""
        cls: Any = type(value)
        if (described := record_class(cls)) is not None:
            if may_change_values(cls):
                self.built.append(value)
            parts: Any = [getattr(value, name, None) for name in described.attributes]
        elif type(value) is dict:
            parts = value.values()
        else:
            parts = value if type(value) in (list, tuple) else ()
        for each in parts:
            self._note(each)

    def has_made(self, cls: type, name: str, value: object) -> bool:
        """Return whether a noted instance of `cls` has `value` in a field."""
        own = (getattr(it, name, self) for it in self.built if isinstance(it, cls))
        return any(type(each) is type(value) and each == value for each in own)
