"""The fields whose initial objects `__init__` has shared with something else, such as a helper.

A node replaces each field by a property, so the helper keeps an object that is not the state. A
table then forwards to the stored rows. A list, dict or record cannot, so its changes are refused.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterable, Iterator
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from attrs import frozen

from raft.errors import CommandError
from raft.objects.base import ClusterObject
from raft.objects.durable.values.in_place import is_shared
from raft.objects.table import MISSING, Storage, Table

SEARCHED_LEVELS: Final = 8
SEARCHED_OBJECTS: Final = 20_000
"""The limits of a search for references, since a helper may refer to the whole program."""


def shared_field(kind: type, name: str) -> CommandError:
    """Return the error for a change that the field and its other holder would not both see."""
    return CommandError(
        "no-field",
        f"{kind.__name__}.{name} cannot change, because __init__ has shared it with another "
        f"object, which does not have the stored value. Let that object keep self and use "
        f"self.{name} in each call, or give it a copy, or make the field a Table",
    )


class Forwarding(Storage):
    """The storage of an initial table while its object is served. `own` is its old storage."""

    def __init__(self, own: Storage, served: Table[Any, Any]) -> None:
        self.own = own
        self.served = served

    def count(self) -> int:
        """See `Storage`."""
        return len(self.served)

    def has(self, key: object) -> bool:
        """See `Storage`."""
        return key in self.served

    def find(self, key: object) -> object:
        """See `Storage`."""
        return self.served.get(key, MISSING)

    def put(self, key: object, value: object) -> None:
        """See `Storage`."""
        if value is MISSING:
            del self.served[key]
        else:
            self.served[key] = value

    def keys(self, reverse: bool) -> Iterator[object]:
        """See `Storage`."""
        return reversed(self.served) if reverse else iter(self.served)

    def range(self, start: object, end: object, reverse: bool) -> Iterator[tuple[object, object]]:
        """See `Storage`."""
        return self.served.range(start, end, reverse=reverse)

    def starting_with(self, prefix: Any) -> Iterator[tuple[object, object]]:
        """See `Storage`."""
        return self.served.starting_with(prefix)

    def last_with(self, prefix: Any) -> Iterator[tuple[object, object]]:
        """See `Storage`."""
        return self.served.starting_with(prefix, reverse=True)

    def columns(self, names: tuple[str, ...]) -> Iterator[tuple[Any, ...]]:
        """See `Storage`."""
        return self.served.columns(*names)


def unforwarded(table: Table[Any, Any]) -> Table[Any, Any]:
    """Return a table with the initial rows, even if another node in this process serves `table`."""
    if not isinstance(storage := getattr(table, "_storage", None), Forwarding):
        return table
    found = Table[Any, Any]()
    found._storage = storage.own
    return found


@frozen
class _Attribute:
    """Shows an attribute to `is_shared`, without adding a reference to its value."""

    instance: object
    name: str

    @property
    def value(self) -> object:
        return getattr(self.instance, self.name)


def shared_values(instance: object, names: Iterable[str]) -> dict[str, object]:
    """Return those attributes to which, or to a part of which, something else refers."""
    shared = [name for name in names if is_shared(_Attribute(instance, name), ())]
    return {name: getattr(instance, name) for name in shared}


def constants_of(classes: list[type]) -> list[object]:
    """Return the attributes of `classes`, and the global variables of their modules."""
    modules = filter(None, (sys.modules.get(each.__module__) for each in classes))
    variables = (pair for each in (*classes, *modules) for pair in list(vars(each).items()))
    return [value for name, value in variables if not name.startswith(("__", "_raft_"))]


def reachable(roots: Iterable[object]) -> dict[int, object]:
    """Return `roots` and what they refer to, except through classes and modules, by their `id`."""
    found: dict[int, object] = {}
    level = list(roots)
    for _ in range(SEARCHED_LEVELS):
        new = {id(each): each for each in level if id(each) not in found}
        found.update(new)
        if len(found) > SEARCHED_OBJECTS:
            break
        level = [part for each in new.values() for part in _referents(each)]
    return found


def _referents(value: object) -> list[object]:
    if type(value) is FunctionType:
        return [*(value.__closure__ or ()), value.__defaults__, value.__kwdefaults__]
    # `isinstance` would evaluate a lazy object, such as Django's settings.
    if issubclass(type(value), (type, ModuleType, FrameType, ClusterObject, Table)):
        return []
    return [each for each in gc.get_referents(value) if type(each) not in (str, bytes, int, float)]
