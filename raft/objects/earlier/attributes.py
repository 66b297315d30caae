"""The attributes of a replicated object that are not fields, and so are in no snapshot."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from raft.objects.earlier.plan import Plan, caches_of
from raft.objects.earlier.values import BadValue
from raft.objects.methods import Method
from raft.objects.table import MISSING

R = TypeVar("R")


def is_descriptor(kind: type, name: str) -> bool:
    """Return whether the class has a descriptor without a setter, such as a caching decorator."""
    member = inspect.getattr_static(kind, name, None)
    return not isinstance(member, Method) and inspect.ismethoddescriptor(member)


class Attributes:
    """Keeps a command from depending on attributes that only some nodes have.

    Attributes:
        has_dict: whether the object accepts attributes besides its slots.
        needs_guard: whether it can have any attribute that is not a field.
    """

    def __init__(self, plan: Plan, instance: Any) -> None:
        self._plan, self._instance = plan, instance
        self._cached = caches_of(type(instance))
        self._exempt = {each.name for each in plan.fields}
        for name, cache in self._cached:
            # Several libraries store the value under the name of the function.
            named = cache, getattr(cache, "func", None), getattr(cache, "fget", None)
            self._exempt |= {name, *(getattr(each, "__name__", name) for each in named)}
        self._former: dict[str, Any] = {}
        """The former value of each attribute that a method has assigned, or `MISSING`."""
        self.has_dict = type(instance).__dictoffset__ != 0
        self.needs_guard = self.has_dict or bool(self._cached)

    def noting(self, work: Callable[..., R], *words: Any) -> R:
        """Call `work`, and note the public attributes that it assigns, for `guarding` to undo."""
        attributes = vars(self._instance) if self.has_dict else {}
        before = dict(attributes)
        try:
            return work(*words)
        finally:
            for name, value in list(attributes.items()):
                former = before.get(name, MISSING)
                if former is value or name in self._exempt or name in self._former:
                    continue
                if not (name.startswith("_") or is_descriptor(type(self._instance), name)):
                    self._former[name] = former

    def guarding(self, work: Callable[..., R], *words: Any) -> R:
        """Call `work`; raise `BadValue` if it assigns a public attribute that is not a field.

        Such assignments are undone, and cached properties are cleared. That also happens before the
        call, so its outcome does not depend on the queries that this node has answered.
        """
        self._reset()
        try:
            result = self.noting(work, *words)
        finally:
            assigned = self._reset()
        if assigned:
            raise BadValue(f"{self._plan.name}.{min(assigned)} is no field")
        return result

    def _reset(self) -> dict[str, Any]:
        self.drop_cached()
        if not (assigned := self._former):
            return {}
        self._former = {}
        for name, former in assigned.items():
            if former is MISSING:
                vars(self._instance).pop(name, None)
            else:
                vars(self._instance)[name] = former
        return assigned

    def drop_cached(self) -> None:
        """Clear the cached properties."""
        # `del` would reach a subclass's property of the same name, and run its deleter.
        for name, cache in self._cached:
            if hasattr(cache, "__delete__"):
                # An empty slot raises AttributeError, and Werkzeug's empty cache KeyError.
                with suppress(AttributeError, KeyError):
                    cache.__delete__(self._instance)
            if self.has_dict:
                vars(self._instance).pop(name, None)
