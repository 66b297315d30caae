"""The dicts, lists and sets of a state machine's classes and modules, which all instances share.

A state that is kept in one of them outlasts a restore in a test, but not the restart of a node.
"""

from __future__ import annotations

import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from copy import copy
from typing import Any, Final

from attrs import frozen

from raft.replica.check.attributes import own_classes
from raft.replica.check.checksums import values_differ

_CONTAINERS: Final = frozenset({Counter, OrderedDict, defaultdict, deque, dict, list, set})


@frozen
class Variable:
    """A container in a class or a module, with its content before the first command."""

    home: object
    name: str
    initial: Any

    @property
    def value(self) -> Any:
        """Its present value."""
        return vars(self.home).get(self.name)

    @property
    def size(self) -> int | None:
        """Its present length, if it is still a container."""
        return len(self.value) if type(self.value) in _CONTAINERS else None

    @property
    def has_changed(self) -> bool:
        """Whether it is still a container, and has another content."""
        return self.size is not None and values_differ(self.initial, self.value)


def class_variables(machine: object) -> list[Variable]:
    """Return the containers in the bodies of the application's classes of `machine`."""
    return _variables(own_classes(machine))


def module_variables(machine: object) -> list[Variable]:
    """Return the containers in the modules that define those classes."""
    names = {each.__module__ for each in own_classes(machine)}
    return _variables(sys.modules[name] for name in sorted(names & sys.modules.keys()))


def _variables(homes: Iterable[object]) -> list[Variable]:
    return [
        Variable(home, name, _copied(value))
        for home in homes
        for name, value in list(vars(home).items())
        if type(value) in _CONTAINERS and not name.startswith("__")
    ]


def _copied(value: Any, depth: int = 8) -> Any:
    """Copy nested dicts, lists and sets. Other objects may be compared by their identity."""
    if type(value) not in _CONTAINERS or not depth:
        return value
    copied = copy(value)
    if isinstance(value, dict | list):
        for key in value if isinstance(value, dict) else range(len(value)):
            copied[key] = _copied(value[key], depth - 1)
    return copied


@contextmanager
def as_in_a_new_process(variables: list[Variable]) -> Iterator[None]:
    """Give `variables` their initial content within the block."""
    present = [each.value for each in variables]
    for each in variables:
        setattr(each.home, each.name, _copied(each.initial))
    try:
        yield
    finally:
        for each, value in zip(variables, present, strict=True):
            setattr(each.home, each.name, value)
