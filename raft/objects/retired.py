"""Makes each use of a retired field fail, in a class that has a migration.

Without a migration, a retired field is empty and discards writes, so that its commands need no
change. But a migration may have moved the field's data. A command that still used the field would
then succeed, and its change would be lost. Whether a use fails depends only on the schema in force,
because nodes with different code must agree.

Such a field holds a `Retired`, on which operators raise. That misses `is`, and the error can be
caught, so a `_Guard` in the class also fails a call whose code reads the field by name. Loggers and
debuggers inspect the object on some nodes only, and must not change the outcome of a call.
"""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, NoReturn

from raft.objects.schema import Schema
from raft.objects.table import MISSING
from raft.objects.values import BadValue

_OPERATIONS: Final = (
    "bool len iter reversed contains getitem setitem delitem lt le gt ge str format "
    "int float index add radd sub rsub mul rmul"
).split()
_INSPECTING: Final = re.compile(r"__(\w*repr|str|format|eq|hash|getstate)__")
"""The methods through which a library inspects an object, and the functions within them."""


def unusable_fields(active: Schema) -> set[str]:
    """Return the stored names of the fields that hold a `Retired` under the schema `active`."""
    return {*active.retired} - active.state.keys() if active.migrations else set()


class Retired:
    """The value of an unusable field. It also replaces the storage of an unusable table."""

    def __init__(self, path: str, fail: Callable[[str], NoReturn]) -> None:
        self._fail = fail
        self._message = (
            f"{path} is retired, and the class has a migration, so no method can use it. To "
            "correct a command, raise version, and keep the failing use while self.active_version "
            "is lower"
        )

    def __repr__(self) -> str:
        return "<retired>"

    def __eq__(self, other: object) -> bool:
        return type(other) is Retired or refuse(self)

    def __hash__(self) -> int:
        refuse(self)

    def __deepcopy__(self, memo: object) -> Retired:
        return self

    def __getattr__(self, name: str) -> Any:
        # Libraries probe for special attributes.
        if name.startswith("_"):
            raise AttributeError(name)
        refuse(self)


def refuse(retired: Retired, *_: object) -> NoReturn:
    """Raise the error for a use of a retired field."""
    raise BadValue(retired._message)


for _each in _OPERATIONS:
    setattr(Retired, f"__{_each}__", refuse)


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
        if type(value) is Retired and self._is_use(sys._getframe(1), type(instance)):
            value._fail(value._message)
        return value

    def _is_use(self, reader: FrameType, kind: type) -> bool:
        """Return whether `reader` is code of the application that names the field to use it."""
        code, module = reader.f_code, str(reader.f_globals.get("__name__"))
        packages = {each.__module__.partition(".")[0] for each in kind.__mro__} - {"raft"}
        is_own = module.partition(".")[0] in packages
        return is_own and self._name in code.co_names and not _INSPECTING.search(code.co_qualname)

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
