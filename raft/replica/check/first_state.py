"""A record of a new state machine, by which a forked process gets an empty instance."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from contextlib import suppress
from enum import Enum
from types import SimpleNamespace
from typing import Any, Final

from raft.replica.check.attributes import (
    ATOMS,
    CONTAINERS,
    attributes,
    class_fields,
    fields,
    has_only_fields,
    is_of_process,
    left_out,
    own_classes,
    own_fields,
)
from raft.replica.check.leaves import copy_of, is_iterator

_COPIED: Final = frozenset(
    "_io.BytesIO _io.StringIO array.array numpy.ndarray random.Random".split()
)
"""The types of C code that are safe to copy. The copy of another might own a file, and close it."""


class FirstState:
    """What a state machine was like before its first restore or command.

    It keeps the content of each container and object, and puts that back in place, so it runs no
    constructor, and references to the application stay what they are.
    """

    def __init__(self, machine: object) -> None:
        """Record the state of `machine`, which is normally empty."""
        self._machine = machine
        self._classes = {kind: class_fields(kind) for kind in own_classes(machine)}
        self._saved: dict[int, tuple[Any, Any]] = {id(machine): (machine, own_fields(machine))}
        self._copies: dict[int, object] = {}
        self._inner: dict[int, list[Any]] = {id(machine): []}
        self._values = attributes(machine)
        waiting = list(self._values.values())
        while waiting:
            value = waiting.pop()
            if type(value) not in ATOMS and id(value) not in self._inner:
                self._inner[id(value)] = [it for it in self._save(value) if type(it) not in ATOMS]
                waiting += self._inner[id(value)]

    def _save(self, value: Any) -> list[Any]:
        """Record the content of `value`, and return the values within it."""
        kind: Any = type(value)
        if issubclass(kind, dict):
            self._saved[id(value)] = value, dict(dict.items(value))
            return list(dict.values(value))
        base: Any
        for base in (*CONTAINERS, tuple, frozenset):
            if issubclass(kind, base):
                items = list(base.__iter__(value))
                self._saved[id(value)] = value, items if base in CONTAINERS else None
                return items
        if _can_be_copied(kind):
            with suppress(Exception):
                self._copies[id(value)] = copy_of(value)
                self._saved[id(value)] = value, None
        elif kind is SimpleNamespace or (
            has_only_fields(kind) and not issubclass(kind, Enum) and not is_of_process(kind)
        ):
            self._saved[id(value)] = value, own_fields(value)
            return list(fields(value).values())
        return []

    def _state(self, kept: Collection[str]) -> set[int]:
        """Return the ids of the objects that are within an attribute other than the `kept` ones."""
        found = {id(self._machine)}
        waiting = [it for name, it in self._values.items() if name not in kept]
        while waiting:
            if (key := id(waiting.pop())) not in found:
                found.add(key)
                waiting += self._inner.get(key, ())
        return found

    def put_back(self, kept: Collection[str]) -> None:
        """Undo all that has happened to the state machine since. Call it only in a child.

        The content of the attributes `kept` stays, since the application may share it.
        """
        state = self._state(kept)
        for value, content in self._saved.values():
            if content is None or id(value) not in state or _is_registry(value):
                continue
            if value is self._machine or not issubclass(type(value), CONTAINERS):
                self._set(value, own_fields(value), content, object)
            # A constant may be of a subclass that refuses changes.
            elif _has_changed(value, content) or self._copies:
                self._fill(value, content)
        for kind, content in self._classes.items():
            self._set(kind, class_fields(kind), content, type)

    def _fill(self, container: Any, content: Any) -> None:
        container.clear()
        if isinstance(container, dict):
            for key, each in content.items():
                container[key] = self._first(each)
        elif isinstance(container, list | deque | bytearray):
            container.extend(map(self._first, content))
        else:
            container.update(content)

    def _first(self, value: object) -> Any:
        return copy_of(self._copies[id(value)]) if id(value) in self._copies else value

    def _set(self, owner: Any, now: dict[str, Any], first: dict[str, Any], base: Any) -> None:
        """Reset the attributes, except for what the application has given it after the start."""
        transient = left_out(self._machine, {}) if base is type else left_out(owner, now)
        for name, value in now.items():
            if name not in first and name not in transient and not is_of_process(type(value)):
                base.__delattr__(owner, name)
        for name, value in first.items():
            is_given = name in now and is_of_process(type(now[name]))
            is_given |= value is None and name in transient
            if not is_given and now.get(name, self) is not (value := self._first(value)):
                base.__setattr__(owner, name, value)


def _can_be_copied(kind: Any) -> bool:
    """Return whether a class is known to be safe to copy, as are Python's iterators and hashes."""
    is_hash = kind.__module__ in ("_hashlib", "_blake2")
    return is_hash or is_iterator(kind) or f"{kind.__module__}.{kind.__name__}" in _COPIED


def _is_registry(value: Any) -> bool:
    """Return whether `value` is a dict of objects of the process, such as metrics, by name."""
    items = dict.values(value) if issubclass(type(value), dict) else ()
    return bool(items) and all(is_of_process(type(it)) for it in items)


def _has_changed(container: Any, content: Any) -> bool:
    if len(container) != len(content):
        return True
    if isinstance(container, dict):
        container, content = [*container, *container.values()], [*content, *content.values()]
    return any(now is not first for now, first in zip(container, content, strict=True))
