"""Warns when a command changes an attribute of a helper object, which no node stores.

Such an attribute may be a cache or a metric, so the command does not fail.
"""

from __future__ import annotations

import inspect
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Mapping
from contextlib import suppress
from operator import is_
from typing import Any, Final

from raft.objects.base import ClusterObject
from raft.objects.durable.values.nodes import report_once
from raft.objects.isolation.libraries import is_application
from raft.objects.methods import Remote
from raft.objects.table import Table

COMPARED_ITEMS: Final = 200
"""Of a larger collection, only the length is compared."""
_COLLECTIONS: Final = frozenset({dict, defaultdict, OrderedDict, Counter, list, set, deque})

Items = tuple[int, list[object]]
"""The length of a collection, and its items unless it is large."""
State = list[tuple[str, object, Items | None]]
"""The name and the value of each attribute, and its items if it is a collection."""


class Helper:
    """Compares the attributes of one helper. It calls none of the helper's code."""

    def __init__(self, path: str, helper: object) -> None:
        self._path, self._helper = path, helper
        members = (pair for each in type(helper).__mro__ for pair in vars(each).items())
        self._slots = {at: it for at, it in members if inspect.ismemberdescriptor(it)}
        self._reported: set[str] = set()

    def state(self) -> State:
        """Return the state of the attributes that were not reported yet."""
        return [
            (name, each, _items_of(each) if type(each) in _COLLECTIONS else None)
            for name, each in self._attributes().items()
            if name not in self._reported
        ]

    def _attributes(self) -> dict[str, object]:
        helper, found = self._helper, {}
        if type(helper).__dictoffset__:
            found = object.__getattribute__(helper, "__dict__").copy()
        for name, slot in self._slots.items():
            with suppress(AttributeError):
                found[name] = slot.__get__(helper)
        return found

    def report_changes(self, before: State) -> None:
        """Log each attribute that differs. A new one is taken for a cached property."""
        now = self._attributes()
        for name, value, items in before:
            if now.get(name, value) is not value or (items and not _has_items(value, items)):
                self._reported.add(name)
                report_once(
                    f"A command has changed {self._path}.{name}, which is not stored, so a restart "
                    "or another leader loses it; make it a field, unless it is a cache or a metric"
                )


def _items_of(value: Any) -> Items:
    if len(value) > COMPARED_ITEMS:
        return len(value), []
    # The methods of an `OrderedDict` would hash the keys, which may run the application's code.
    items = [*dict.keys(value), *dict.values(value)] if isinstance(value, dict) else [*value]
    return len(value), items


def _has_items(value: Any, items: Items) -> bool:
    length, found = _items_of(value)
    return length == items[0] and all(map(is_, found, items[1]))


def helpers_among(attributes: Mapping[str, object], owner: type) -> list[Helper]:
    """Return a `Helper` for each attribute that is an object of the application's classes."""
    return [
        Helper(f"{owner.__name__}.{name}", each)
        for name, each in attributes.items()
        if is_unserved(each) or _is_helper_class(type(each), owner.__module__)
    ]


def is_unserved(value: Any) -> bool:
    """Return whether a value is a replicated object without a node of its own."""
    kind = type(value)
    is_object = issubclass(kind, ClusterObject) and not issubclass(kind, Remote)
    return is_object and value._machine is None


def _is_helper_class(kind: type, own_module: str) -> bool:
    # `isinstance` would evaluate a lazy object, such as Django's settings.
    if issubclass(kind, type | ClusterObject | Table):
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None) or "<none>"
    return is_application(kind.__module__, file, own_module)
