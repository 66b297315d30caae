"""Warns when a command changes an attribute of a helper object, which no node stores.

Such an attribute may be a cache or a metric, so the command does not fail.
"""

from __future__ import annotations

import inspect
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from operator import is_
from typing import Any, Final

from raft.objects.base import ClusterObject
from raft.objects.durable.values.nodes import report_once
from raft.objects.isolation.libraries import is_application
from raft.objects.table import Table

COMPARED_ITEMS: Final = 200
"""Of a larger collection, only the length is compared."""
_COLLECTIONS: Final = frozenset({dict, defaultdict, OrderedDict, Counter, list, set, deque})

State = dict[str, tuple[int, list[object]]]
"""For each attribute, its length if it is a collection, and its value followed by its items."""


class Helper:
    """Compares the attributes of one helper. It calls none of the helper's code."""

    def __init__(self, path: str, helper: object) -> None:
        self._path, self._helper = path, helper
        members = (pair for each in type(helper).__mro__ for pair in vars(each).items())
        self._slots = {at: it for at, it in members if inspect.ismemberdescriptor(it)}
        self._reported: set[str] = set()

    def state(self) -> State:
        """Return the state of the attributes that were not reported yet."""
        return {at: _state_of(it) for at, it in self._attributes() if at not in self._reported}

    def _attributes(self) -> Iterator[tuple[str, object]]:
        if type(self._helper).__dictoffset__:
            yield from object.__getattribute__(self._helper, "__dict__").copy().items()
        for name, slot in self._slots.items():
            with suppress(AttributeError):
                yield name, slot.__get__(self._helper)

    def report_changes(self, before: State) -> None:
        """Log each attribute that differs. A new one is taken for a cached property."""
        for name, (length, parts) in self.state().items():
            former_length, former_parts = before.get(name, (length, parts))
            if length != former_length or not all(map(is_, parts, former_parts)):
                self._reported.add(name)
                report_once(
                    f"A command has changed {self._path}.{name}, which is not stored, so a restart "
                    "or another leader loses it; make it a field, unless it is a cache or a metric"
                )


def _state_of(value: Any) -> tuple[int, list[object]]:
    if type(value) not in _COLLECTIONS:
        return 0, [value]
    if len(value) > COMPARED_ITEMS:
        return len(value), [value]
    if isinstance(value, dict):
        # The methods of an `OrderedDict` would hash the keys, which may run the application's code.
        return len(value), [value, *dict.keys(value), *dict.values(value)]
    return len(value), [value, *value]


def helpers_among(attributes: Mapping[str, object], owner: type) -> list[Helper]:
    """Return a `Helper` for each attribute that is an object of the application's classes."""
    return [
        Helper(f"{owner.__name__}.{name}", each)
        for name, each in attributes.items()
        if _is_helper_class(type(each), owner.__module__)
    ]


def _is_helper_class(kind: type, own_module: str) -> bool:
    # `isinstance` would evaluate a lazy object, such as Django's settings.
    if issubclass(kind, type | ClusterObject | Table):
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None) or "<none>"
    return is_application(kind.__module__, file, own_module)
