"""Makes each use of a retired field fail, in a class that has a migration.

Without a migration, a retired field is empty and discards writes, so that its commands need no
change. But a migration may have moved the field's data. A command that still used the field would
then succeed, and its change would be lost. Whether a use fails depends only on the schema in force,
because nodes with different code must agree.

Such a field holds a `Retired`. A `_Guard` in the class fails each read of it, and the commit of a
command fails if the field was assigned.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any, NoReturn

from raft.objects.schema import Schema
from raft.objects.table import MISSING


def unusable_fields(active: Schema) -> set[str]:
    """Return the stored names of the fields that hold a `Retired` under the schema `active`."""
    return {*active.retired} - active.state.keys() if active.migrations else set()


class Retired:
    """The value of an unusable field. It also replaces the storage of an unusable table."""

    def __init__(self, path: str, fail: Callable[[str], NoReturn]) -> None:
        self._path, self._fail = path, fail

    def __repr__(self) -> str:
        return "<retired>"

    def __getattr__(self, name: str) -> Any:
        # Libraries probe for special attributes.
        if name.startswith("_"):
            raise AttributeError(name)
        self.refuse()

    def refuse(self) -> NoReturn:
        """Fail the running call."""
        self._fail(
            f"{self._path} is retired, and the class has a migration, so no method can use it. To "
            "correct a command, raise version, and keep the failing use while self.active_version "
            "is lower"
        )


def guard(kind: type, name: str) -> str:
    """Make a read of the field `name` fail in those instances where it holds a `Retired`.

    Returns another name of the field, under which it can always be read.
    """
    bypass, member = f"_raft_unguarded_{name}", inspect.getattr_static(kind, name, MISSING)
    if type(member) is not _Guard:
        storage = member if inspect.isdatadescriptor(member) else _InDict(name)
        setattr(kind, bypass, storage)
        setattr(kind, name, _Guard(name, storage, member))
    return bypass


class _Guard:
    """Takes the place of a field's slot or default, `member`, in the class."""

    def __init__(self, name: str, storage: Any, member: object) -> None:
        self._name, self._storage, self._member = name, storage, member

    def __get__(self, instance: object, owner: type | None = None) -> object:
        if instance is None:
            if self._member is MISSING:
                raise AttributeError(self._name)
            return self._member
        value = self._storage.__get__(instance, owner)
        # Only some nodes may print the object, so its generated `__repr__` must not fail the call.
        if type(value) is Retired and sys._getframe(1).f_code.co_name != "__repr__":
            value.refuse()
        return value

    def __set__(self, instance: object, value: object) -> None:
        self._storage.__set__(instance, value)

    def __delete__(self, instance: object) -> None:
        self._storage.__delete__(instance)


class _InDict:
    """The storage of a field in a class without slots."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> object:
        if instance is None:
            return self
        if self._name not in vars(instance):
            raise AttributeError(self._name)
        return vars(instance)[self._name]

    def __set__(self, instance: object, value: object) -> None:
        vars(instance)[self._name] = value

    def __delete__(self, instance: object) -> None:
        if vars(instance).pop(self._name, MISSING) is MISSING:
            raise AttributeError(self._name)
