"""What a query can change besides the fields, such as a cache in its module or on its object.

A query that has changed such a thing must not begin again, because it would find a half-full cache
and take that for complete. The search follows the names in the application's code, from the query
through the functions and objects that it names.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator, MutableMapping, MutableSequence, MutableSet
from contextlib import suppress
from functools import cache
from itertools import islice
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final

from raft.isolation.calls import is_application

MOST_OBJECTS: Final = 2000
SAMPLED_ITEMS: Final = 20

_COLLECTIONS: Final = (MutableMapping, MutableSequence, MutableSet)
_CACHED_FUNCTION: Final = type(cache(int))
_SCALARS: Final = (bool, int, float, str, bytes)

Fingerprints = dict[str, int]


def fingerprints(instance: object, method: str) -> Fingerprints:
    """Return a hash of the content of each variable that a method can reach, by its name."""
    names = {method, "__call__"}
    while True:
        count = len(names)
        found = _Search(instance, names).run()
        if len(names) == count:
            return found


def changed_name(before: Fingerprints, after: Fingerprints) -> str:
    """Return the name of a variable that differs, or ""."""
    return min((name for name, _ in before.items() ^ after.items()), default="")


class _Search:
    """One pass over the objects that `names` lead to. It adds the names in the code it meets."""

    def __init__(self, instance: object, names: set[str]) -> None:
        self._names = names
        self._module = type(instance).__module__
        self._waiting: list[tuple[str, Any]] = [("self", instance)]

    def run(self) -> Fingerprints:
        found: Fingerprints = {}
        seen: set[int] = set()
        for name, value in islice(self._waiting, MOST_OBJECTS):
            kind = type(value)
            mark = value if kind in _SCALARS else id(value)
            if kind not in _SCALARS and id(value) not in seen:
                seen.add(id(value))
                # It may be a lazy object, or another thread may be changing it.
                with suppress(Exception):
                    mark = mark, len(value) if _is_collection(kind) else 0
                    self._waiting += self._parts(name, value)
            found[name] = hash((found.get(name), mark))
        return found

    def _is_own(self, module: object) -> bool:
        file = getattr(sys.modules.get(str(module)), "__dict__", {}).get("__file__")
        return is_application(str(module), file or "<none>", self._module)

    def _named(self, scope: Any) -> list[tuple[str, Any]]:
        return [(name, scope[name]) for name in sorted(self._names) if name in scope]

    def _parts(self, name: str, value: Any) -> Iterator[tuple[str, Any]]:
        kind = type(value)
        if kind is FunctionType and self._is_own(value.__globals__.get("__name__")):
            self._names.update(_names_in(value.__code__))
            yield from self._named(value.__globals__)
            cells = [each.cell_contents for each in value.__closure__ or ()]
            yield from ((name, each) for each in (*cells, *(value.__defaults__ or ())))
        elif kind in (MethodType, property, staticmethod, classmethod):
            yield from ((name, each) for each in gc.get_referents(value))
        elif kind is _CACHED_FUNCTION:
            yield from ((name, each) for each in _single_result(value))
        elif issubclass(kind, ModuleType):
            yield from self._named(vars(value)) if self._is_own(value.__name__) else ()
        elif issubclass(kind, type):
            own = (each for each in value.__mro__ if self._is_own(each.__module__))
            yield from (pair for each in own for pair in self._named(vars(each)))
        elif issubclass(kind, (dict, list, tuple)):
            items = dict.values(value) if issubclass(kind, dict) else value
            yield from ((name, each) for each in list(islice(items, SAMPLED_ITEMS)))
        elif kind is SimpleNamespace or self._is_own(kind.__module__):
            yield name, kind
            yield from self._named(_attributes(value))
        elif (inner := _attributes(value).get("__wrapped__")) is not None:
            yield name, inner


def _is_collection(kind: type) -> bool:
    is_table = any(each.__module__.startswith("raft.") for each in kind.__mro__)
    return issubclass(kind, _COLLECTIONS) and not is_table


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each)


def _single_result(function: Any) -> list[object]:
    """Return the collection that a cached function without parameters has made, if any."""
    code = getattr(function.__wrapped__, "__code__", None)
    is_single = code is not None and not code.co_argcount + code.co_kwonlyargcount
    found = [function()] if is_single and function.cache_info().currsize == 1 else []
    return [each for each in found if _is_collection(type(each))]


def _attributes(value: object) -> dict[str, object]:
    """Return the attributes of an object, without running its code."""
    found: dict[str, object] = {}
    with suppress(AttributeError):
        found |= object.__getattribute__(value, "__dict__")
    for kind in type(value).__mro__:
        for name in vars(kind).get("__slots__", ()):
            with suppress(AttributeError, KeyError):
                found[name] = vars(kind)[name].__get__(value)
    return found
