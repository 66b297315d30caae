"""Notices a query that is filling a cache, which would stay half full if the query began again.

It compares the collections that the running code names, in its modules and on its object, at two
moments. If one has changed, the query is completed where it is.
"""

from __future__ import annotations

import sys
import traceback
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from operator import is_
from types import FunctionType, ModuleType
from typing import Any, Final

from raft.isolation.calls import package_of, within_call

LEVELS: Final = 3
MOST_OBJECTS: Final = 200
SAMPLED_ITEMS: Final = 50

_COLLECTIONS: Final = (dict, list, set, deque)


class OutsideState:
    """Samples of what the call in this thread can change besides the fields of `instance`."""

    def __init__(self, instance: object) -> None:
        lines = within_call(traceback.walk_stack(sys._getframe()))
        frames = [frame for frame, _ in lines if package_of(frame) != "raft"]
        names = {name for frame in frames for name in frame.f_code.co_names}
        scopes = [each.f_globals for each in frames]
        scopes += [_attributes(each) for each in (instance, *type(instance).__mro__)]
        level = [(name, scope[name]) for scope in scopes for name in names if name in scope]
        self._samples: list[tuple[str, Collection[object], int, list[object]]] = []
        for _ in range(LEVELS):
            level = [(name, it) for name, it in level if not _is_of_library(it, instance)]
            for name, each in level:
                if issubclass(type(each), _COLLECTIONS):
                    self._samples.append((name, each, len(each), _items(each)))
            inner = ((name, it) for name, each in level for it in _parts(each, names))
            level = list(islice(inner, MOST_OBJECTS))

    def changed_name(self) -> str:
        """Return the name of a variable whose content has changed since the samples, or ""."""
        for name, each, count, items in self._samples:
            if len(each) != count or not all(map(is_, items, _items(each))):
                return name
        return ""


def _is_of_library(value: object, instance: object) -> bool:
    package = str(type(value).__module__).partition(".")[0]
    return value is instance or package in ("raft", "twisted", "logging")


def _items(collection: Collection[object]) -> list[object]:
    # Another thread may be changing it.
    with suppress(RuntimeError):
        values = collection.values() if isinstance(collection, dict) else collection
        return list(islice(values, SAMPLED_ITEMS))
    return []


def _attributes(value: object) -> dict[str, object]:
    """Return the attributes of an object, without running its code."""
    if issubclass(type(value), (type, ModuleType)):
        return vars(value)
    found: dict[str, object] = {}
    with suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    for kind in type(value).__mro__:
        for name in vars(kind).get("__slots__", ()):
            with suppress(AttributeError, KeyError):
                found[name] = vars(kind)[name].__get__(value)
    return found


def _parts(value: Any, names: set[str]) -> Iterator[object]:
    if issubclass(type(value), _COLLECTIONS):
        yield from _items(value)
    elif issubclass(type(value), (type, ModuleType)):
        yield from (vars(value)[name] for name in names if name in vars(value))
    elif type(value) is not FunctionType:
        yield from _attributes(value).values()
