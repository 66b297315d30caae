"""The value of a retired field in a class that has a migration.

Without a migration, a retired field is empty and discards writes, so that its commands need no
change. But a migration may have moved the field's data. A command that still used the field would
then succeed, and its change would be lost. So any use fails. That depends only on the schema in
force, because nodes with different code must agree.
"""

from __future__ import annotations

from typing import Any, Final, NoReturn

from raft.objects.schema import Schema
from raft.objects.values import BadValue

_OPERATIONS: Final = (
    "bool len iter reversed contains getitem setitem delitem eq ne lt le gt ge hash str format "
    "int float index add radd sub rsub mul rmul"
).split()


def unusable_fields(active: Schema) -> set[str]:
    """Return the stored names of the fields that hold a `Retired` under the schema `active`."""
    return {*active.retired} - active.state.keys() if active.migrations else set()


class Retired:
    """Raises `BadValue` for each use. Operators that it does not define raise TypeError."""

    __slots__ = ("_path",)

    def __init__(self, path: str) -> None:
        self._path = path

    def __repr__(self) -> str:
        return "<retired>"

    def __getattr__(self, name: str) -> Any:
        # Libraries probe for special attributes.
        if name.startswith("_"):
            raise AttributeError(name)
        refuse(self)


def refuse(retired: Retired, *_: object) -> NoReturn:
    """Raise the error for a use of a retired field."""
    raise BadValue(
        f"{retired._path} is retired, and the class has a migration, so no method can use it. To "
        "correct a command, raise version, and keep the failing use while self.active_version is "
        "lower"
    )


for _each in _OPERATIONS:
    setattr(Retired, f"__{_each}__", refuse)
