"""Makes a use of a retired field fail, in a class that has a migration.

Without a migration, a retired field is empty and discards writes, so that its commands need no
change. But a migration may have moved the field's data. A command that still used the field would
then succeed, and its change would be lost. So a call fails if it changes the field, or reads it as
`self.field`. That depends only on the schema in force, because nodes with different code must
agree.

Loggers and debuggers inspect the object on some nodes only, and must not change the outcome of a
call. So `getattr` and methods such as `__repr__` find the field empty, as in any other class.
"""

from __future__ import annotations

import dis
import inspect
import sys
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from raft.objects.earlier.schema import Schema

_READS: Final = frozenset({"LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR", "MATCH_CLASS"})
_INSPECTING: Final = frozenset(
    f"__{each}__" for each in ("repr", "rich_repr", "str", "format", "eq", "hash", "getstate")
)
"""The methods through which a library inspects an object."""


def unusable_fields(active: Schema) -> set[str]:
    """Return the stored names of the fields whose use fails under the schema `active`."""
    return {*active.retired} - active.state.keys() if active.migrations else set()


def guard(kind: type, name: str) -> None:
    """Make the objects of a class report each use of the field `name` to their state machine."""
    member = inspect.getattr_static(kind, name, None)
    if type(member) is not _Guard:
        slot = member if inspect.isdatadescriptor(member) else None
        setattr(kind, name, _Guard(name, slot))


class _Guard:
    """Takes the place of a field in its class. Without a slot, the value is in the `__dict__`."""

    def __init__(self, name: str, slot: Any) -> None:
        self._name, self._slot = name, slot

    def __get__(self, instance: Any, owner: type | None = None) -> object:
        if instance is None:
            return self._slot or self
        self._report(instance, is_read=True)
        if self._slot is not None:
            return self._slot.__get__(instance, owner)
        if self._name not in vars(instance):
            raise AttributeError(self._name)
        return vars(instance)[self._name]

    def __set__(self, instance: Any, value: object) -> None:
        self._report(instance)
        if self._slot is not None:
            self._slot.__set__(instance, value)
        else:
            vars(instance)[self._name] = value

    def __delete__(self, instance: Any) -> None:
        self._report(instance)
        if self._slot is not None:
            self._slot.__delete__(instance)
        else:
            del vars(instance)[self._name]

    def _report(self, instance: Any, is_read: bool = False) -> None:
        # An object of the same class that `Durable` serves has no such state.
        state = getattr(getattr(instance, "_machine", None), "_state", None)
        if state is None or self._name not in state.unusable:
            return
        if not is_read or _is_use(sys._getframe(2)):
            state.check_usable(self._name)


def _is_use(reader: FrameType) -> bool:
    """Return whether a frame evaluates an attribute reference, outside any inspecting method."""
    if dis.opname[reader.f_code.co_code[reader.f_lasti]] not in _READS:
        return False
    return not any(each.f_code.co_name in _INSPECTING for each, _ in walk_stack(reader))
