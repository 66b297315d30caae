"""Detects state that is kept in attributes other than fields, which only one node would have."""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Collection
from typing import Any, Final

from raft.errors import BadConfiguration, CommandError
from raft.objects.durable.declaration import class_variables, own_classes
from raft.objects.durable.values.in_place import Images, can_change
from raft.objects.table import Table

WATCHED_ITEMS: Final = 200
"""A larger collection is taken for a constant, since it would be compared in each command."""
_REMEDY: Final = (
    "declare it in the class body, with an annotation and a default. If it is local to a node, "
    "keep it outside of the class"
)
_OWN_PREFIXES: Final = ("__", "_raft_", "_abc_")
_OWN_NAMES: Final = ("_renamed", "_retired", "_class_plan")


def no_field(kind: type, name: str) -> CommandError:
    """Return the error for a change of an attribute that is not stored."""
    return CommandError(
        "no-field", f"{kind.__name__}.{name} is no field, and is not stored; {_REMEDY}"
    )


class LocalState:
    """The attributes of an object and of its class that can change in place, and are no fields."""

    def __init__(self, instance: Any, fields: Collection[str]) -> None:
        """Raise `BadConfiguration` for an attribute that can only be meant as state."""
        self._kind = kind = type(instance)
        found = {name: it for base in own_classes(kind) for name, it in vars(base).items()}
        for name, each in list(found.items()):
            if inspect.ismemberdescriptor(each):
                found[name] = _in_slot(each, instance)
        found |= vars(instance) if kind.__dictoffset__ else {}
        skipped = {*fields, *class_variables(kind), *_OWN_NAMES}
        self.values: dict[str, Any] = {}
        for name, each in found.items():
            if name in skipped or name.startswith(_OWN_PREFIXES):
                continue
            is_empty = can_change(each) and isinstance(each, Collection) and not each
            if isinstance(each, Table | itertools.count | bytearray) or (
                is_empty and not name.startswith("_") and not name.isupper()
            ):
                raise BadConfiguration(no_field(kind, name).detail)
            if can_change(each):
                self.values[name] = each
        self._images: dict[str, Images] = {}
        self._take()

    def _take(self) -> None:
        self._images = {}
        for name, each in self.values.items():
            (images := Images()).take([each])
            if images.size <= WATCHED_ITEMS:
                self._images[name] = images

    def begin(self) -> None:
        """Begin a command. The program may have changed the attributes since the last one."""
        if any(each.changed() for each in self._images.values()):
            self._take()

    def end(self) -> None:
        """Raise `CommandError` if the command has changed one of the attributes."""
        for name, each in self._images.items():
            if each.changed():
                raise no_field(self._kind, name)

    def undo(self) -> None:
        """Undo the changes of the command."""
        for each in self._images.values():
            each.restore()


def _in_slot(slot: Any, instance: Any) -> Any:
    try:
        return slot.__get__(instance)
    except (AttributeError, TypeError):
        return None
