"""Finds the stored values that a migration has passed through a validator a second time.

A migration that returns `dict(Card(**row))` gives only a dict, which looks like deliberate changes.
So if the migration can reach a class whose constructor changes values, a profile function notes
the instances that it builds. Only such a migration pays for that, and only in its own thread.

A stored value may also go into a record of another table or class, and nothing says where an
argument comes from. So a constructor may change only the constants of the migration's code.
"""

from __future__ import annotations

import json
import sys
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from types import FrameType
from typing import Any, Final
from zoneinfo import ZoneInfo

import attrs

from raft.errors import CommandError
from raft.objects.durable.migrations.former_rows import is_record, stored_value
from raft.objects.durable.values.converters import FormerValue
from raft.objects.durable.values.pydantic_support import changes_values, validates_fields
from raft.objects.durable.values.record_classes import record_class
from raft.runtime.profiling import set_profile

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


def _scalars_in(value: Any) -> Iterator[Any]:
    """Yield the hashable values within records and collections, except constant defaults."""
    parts: list[Any] = []
    if is_record(value):
        for name in value._raft_reader.fields:
            with suppress(CommandError):
                parts.append(stored_value(value, name))
        parts += value._raft_changes.values()
    elif issubclass(kind := type(value), FormerValue | type | bool):
        return
    elif issubclass(kind, dict | list | tuple | set | frozenset | deque):
        parts += value.values() if issubclass(kind, dict) else value
    elif (described := record_class(kind)) is not None:
        for name, each in described.attributes.items():
            part = getattr(value, name, None)
            if each.default is None or each.factory is not None or part is not each.default():
                parts.append(part)
    elif value is not None and kind.__hash__ is not None:
        yield value
    for part in parts:
        yield from _scalars_in(part)


def is_shared(value: Any) -> bool:
    """Return whether Python uses one object for all such values, wherever they come from."""
    if type(value) in (str, bytes):
        return len(value) < 2
    # The range of shared integers depends on the version of Python, and this covers each.
    return abs(value) <= 1024 if type(value) is int else issubclass(type(value), Enum | ZoneInfo)


class ConstructorWatch:
    """Notes the instances of `classes` that this thread builds between `start` and `stop`.

    Attributes:
        constants: the `id` of each value that the migration's code holds, and that cannot also be
            a stored value.
    """

    def __init__(self) -> None:
        self.classes: set[type] = set()
        self.built: list[Any] = []
        self.constants: set[int] = set()
        self._arguments: dict[FrameType, list[Any]] = {}
        self._changing = ""
        self._is_on = False
        self._other: Any = None

    def start(self) -> None:
        """Begin, unless there is nothing to watch."""
        if self.classes and not self._is_on:
            self._is_on, self._other = True, sys.getprofile()
            set_profile(self._hear)

    def stop(self) -> None:
        """End, and give the thread back to the application's profiler, if it has one."""
        if self._is_on:
            self._is_on = False
            set_profile(None)
            if callable(self._other):
                sys.setprofile(self._other)
            if hasattr(self._other, "enable"):
                self._other.enable()

    def _hear(self, frame: FrameType, event: str, result: object) -> None:
        if (code := frame.f_code).co_name not in _NAMES or not code.co_argcount or "c_" in event:
            return
        first = frame.f_locals.get(code.co_varnames[0])
        is_own = code.co_name in _CONSTRUCTORS
        if event == "call" and (not is_own or type(first) in self.classes):
            # Before `__post_init__`, the record itself holds the arguments.
            has_fields = code.co_name == "__post_init__"
            given = [it for it in frame.f_locals.values() if has_fields or it is not first]
            with suppress(ValueError):
                if code.co_name.endswith("_json"):
                    given = [json.loads(it) for it in given if isinstance(it, str | bytes)]
            self._arguments[frame] = [*_scalars_in(given)]
        elif event == "return":
            given, made = self._arguments.pop(frame, []), first if is_own else result
            if type(made) in self.classes:
                self._note(made)
                if self._has_replaced(given, made):
                    self._changing = type(made).__name__

    def _has_replaced(self, given: list[Any], made: Any) -> bool:
        """Return whether an argument has given way to another value of its type.

        A value that a validator has once returned keeps its type in a second run. Aliases and
        positions hide the field of an argument, so only the values are compared.
        """
        before, after = (Counter((type(it), it) for it in at) for at in (given, _scalars_in(made)))
        lost = (before - after).keys() & {
            (type(it), it) for it in given if id(it) not in self.constants
        }
        new = {kind for kind, _ in after - before}
        return any(kind in new for kind, _ in lost)

    def check(self) -> None:
        """Raise `CommandError` if a constructor has changed a value that may be a stored one."""
        if self._changing:
            raise CommandError(
                "bad-value",
                f"the constructor of {self._changing} has changed a value that may be a stored "
                "one, perhaps a second time; store the former row in place of the new record, as "
                'in self.other[key] = row | {"field": value} or {"nested": row}. If the change is '
                "meant, compute it in the migration",
            )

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
