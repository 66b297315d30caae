"""Finds a command's change of a helper's attribute or of a class variable, which no node stores."""

from __future__ import annotations

import inspect
import itertools
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from raft.objects.base import ClusterObject
from raft.objects.durable.values.in_place import Images, can_change
from raft.objects.durable.values.record_classes import cached_names
from raft.objects.isolation.libraries import is_application
from raft.objects.methods import Remote
from raft.objects.table import MISSING, Table

WATCHED_ITEMS: Final = 200
"""Of a larger collection only the length is compared, since each command pays for it."""
_NEUTRAL_BASES: Final = ("builtins", "abc", "typing", "collections", "collections.abc")


class Helper:
    """The attributes of one object, as they were at the last `take`. It calls none of its code."""

    def __init__(self, path: str, helper: Any, may_be_library: bool = False) -> None:
        self.path, self._helper, self.may_be_library = path, helper, may_be_library
        members = (pair for each in type(helper).__mro__ for pair in vars(each).items())
        self._slots = {at: it for at, it in members if inspect.ismemberdescriptor(it)}
        self._caches: Collection[str] = cached_names(type(helper))
        self._taken: dict[str, object] = {}
        self._images: dict[str, Images] = {}
        self._sizes: dict[str, object] = {}

    def attributes(self) -> dict[str, Any]:
        """Return the present attributes, without the values of cached properties."""
        helper, found = self._helper, {}
        if type(helper).__dictoffset__:
            found = object.__getattribute__(helper, "__dict__").copy()
        for name, slot in self._slots.items():
            with suppress(AttributeError):
                found[name] = slot.__get__(helper)
        for name in self._caches:
            found.pop(name, None)
        return found

    def assign(self, name: str, value: object) -> None:
        """Set an attribute, or delete it if `value` is `MISSING`."""
        if value is MISSING:
            object.__delattr__(self._helper, name)
        else:
            object.__setattr__(self._helper, name, value)

    def take(self) -> None:
        """Remember the attributes, and the content of those that can change in place."""
        self._taken, self._images, self._sizes = self.attributes(), {}, {}
        for name, each in self._taken.items():
            if can_change(each) and (images := Images()).take([each]) <= WATCHED_ITEMS:
                self._images[name] = images
            elif (size := _size_of(each)) is not None:
                self._sizes[name] = size

    def changed(self) -> str:
        """Return the name of an attribute that differs, or ""."""
        now, taken = self.attributes(), self._taken
        for name, each in now.items():
            if taken.get(name, MISSING) is not each:
                return name
        if len(now) != len(taken):
            return min(taken.keys() - now.keys())
        for name, images in self._images.items():
            if images.changed():
                return name
        return next((at for at, it in self._sizes.items() if _size_of(now[at]) != it), "")

    def restore(self) -> None:
        """Undo all changes but those of a large collection or a counter of `itertools`."""
        now = self.attributes()
        for name in now.keys() | self._taken.keys():
            if now.get(name, MISSING) is not (before := self._taken.get(name, MISSING)):
                self.assign(name, before)
        for images in self._images.values():
            images.restore()


class ClassVariables(Helper):
    """Some attributes of a class."""

    def __init__(self, kind: type, names: Collection[str]) -> None:
        super().__init__(kind.__name__, kind)
        self._names = names

    def attributes(self) -> dict[str, Any]:
        """See `Helper`."""
        own = vars(self._helper)
        return {name: own[name] for name in self._names if name in own}

    def assign(self, name: str, value: object) -> None:
        """See `Helper`."""
        if value is MISSING:
            delattr(self._helper, name)
        else:
            setattr(self._helper, name, value)


def _size_of(value: Any) -> object:
    if type(value) is itertools.count:
        return repr(value)
    is_container = issubclass(type(value), dict | list | set | bytearray)
    return len(value) if is_container else None


def helpers_among(attributes: Mapping[str, object], owner: Any) -> list[Helper]:
    """Return a `Helper` for each object of the application that `owner` reaches."""
    kind = type(owner)
    waiting = [(f"{kind.__name__}.{name}", each) for name, each in attributes.items()]
    found: dict[int, Helper] = {}
    for path, value in waiting:
        for each in _candidates(value):
            if each is owner or id(each) in found:
                continue
            if is_unserved(each) or _is_helper_class(type(each), kind.__module__):
                found[id(each)] = helper = Helper(path, each, _is_installed(type(each), kind))
                waiting += ((f"{path}.{name}", it) for name, it in helper.attributes().items())
    return [*found.values()]


def _candidates(value: Any) -> Iterator[object]:
    """Yield a value, or the items of a small collection. `Images` watches a record."""
    if type(value) in (list, tuple, dict) and len(value) <= WATCHED_ITEMS:
        items = value.values() if type(value) is dict else value
        yield from (each for each in items if not can_change(each))
    else:
        yield value


def is_unserved(value: Any) -> bool:
    """Return whether a value is a replicated object without a node of its own."""
    kind = type(value)
    is_object = issubclass(kind, ClusterObject) and not issubclass(kind, Remote)
    return is_object and value._machine is None


def _is_helper_class(kind: type, own_module: str) -> bool:
    # `isinstance` would evaluate a lazy object, such as Django's settings.
    if issubclass(kind, type | ClusterObject | Table):
        return False
    # The base from a library, such as a logger or a metric, keeps its own state in the object.
    bases = [each.__module__ for each in kind.__mro__ if each.__module__ not in _NEUTRAL_BASES]
    return bool(bases) and all(_is_own(each, own_module) for each in bases)


def _is_installed(kind: type, owner: type) -> bool:
    """Return whether a class is from an installed package other than that of `owner`."""
    if kind.__module__.partition(".")[0] == owner.__module__.partition(".")[0]:
        return False
    file = getattr(sys.modules.get(kind.__module__), "__file__", None) or ""
    return not {"site-packages", "dist-packages"}.isdisjoint(Path(file).parts)


def _is_own(module: str, own_module: str) -> bool:
    file = getattr(sys.modules.get(module), "__file__", None) or "<none>"
    return is_application(module, file, own_module)
