"""The named fields of rows, for `Table.columns`.

The general path builds a whole record, and takes those fields from it. The fast path lets msgspec
skip all others. It exists only for the classes for which that is known to give the same values.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy
from decimal import DecimalTuple
from types import MemberDescriptorType, NoneType, WrapperDescriptorType
from typing import Any, Final

from raft.errors import CommandError
from raft.objects.durable.values.converters import Converter
from raft.objects.durable.values.generated_reader import fields_reader_for
from raft.objects.durable.values.marks import ENUM_VALUES, EXTRAS
from raft.objects.durable.values.record_classes import record_class
from raft.objects.durable.values.records import Record, Slot
from raft.objects.durable.values.specs import Part, TypeSpec

Names = tuple[str, ...]
Columns = tuple[Any, ...]
ColumnReader = Callable[[Sequence[bytes]], list[Columns]]
"""Reads up to 65,535 stored rows, or raises one of `UNFIT` if some need the general path."""

_STORAGE: Final = (MemberDescriptorType, type(vars(DecimalTuple)["sign"]))
"""The descriptors of a slot, and of a field of a named tuple."""
_SCALARS: Final = frozenset({NoneType, bool, int, float, str, bytes})


def check_names(table: str, converter: Converter, names: Names) -> None:
    """Raise `CommandError` unless each row of a table is a record with these fields."""
    members = converter.items if converter.kind == "union" else (converter,)
    for each in members:
        if not isinstance(each, Record):
            raise _no_records(table, str(converter.head()))
        _check_fields(table, each.cls, [it.name for it in each.slots], names)


def check_names_of_row(row: object, names: Names) -> None:
    """Do the same for a row of a table whose annotation is unknown. A dict may be a TypedDict."""
    if (described := record_class(type(row))) is not None:
        _check_fields("this table", type(row), described.attributes, names)
    elif not isinstance(row, dict):
        raise _no_records("this table", type(row).__name__)


def _no_records(table: str, rows: str) -> CommandError:
    text = f"columns() needs records such as dataclasses, but the rows of {table} are {rows}"
    return CommandError("no-field", f"{text}; use values()")


def _check_fields(table: str, cls: type, fields: Iterable[str], names: Names) -> None:
    known = list(fields)
    for name in names:
        if name not in known:
            raise CommandError(
                "no-field",
                f"columns() of {table}: {cls.__name__} has no stored field {name!r:.100}; its "
                f"fields are {', '.join(known) or 'none'}",
            )


def columns_of(row: Any, names: Names) -> Columns:
    """Return some fields of a record. A key that a TypedDict lacks is None."""
    if isinstance(row, dict):
        return tuple([row.get(name) for name in names])
    return tuple([getattr(row, name) for name in names])


def copied_columns_of(row: object, names: Names) -> Columns:
    """Do the same for a record that others may have too."""
    return tuple([it if type(it) in _SCALARS else deepcopy(it) for it in columns_of(row, names)])


def column_reader_for(
    converter: Converter, recorded: TypeSpec, names: Names
) -> ColumnReader | None:
    """Return the fast path for rows that `recorded` covers, if there is one."""
    # A newer release may have put the record into a union, whose rows need their tags read.
    if not isinstance(converter, Record) or recorded.kind != "record" or not _is_plain(converter):
        return None
    slots, own = {each.name: each for each in converter.slots}, converter.spec().fields
    # `values()` fails for a row with a value that only a newer release knows, in whichever field.
    unverified = [it for it in converter.slots if _differs(own[it.stored_name], recorded, it)]
    # With these marks, a field has another value than the one under its name.
    marks = [ENUM_VALUES] * (converter.described.model is not None) + [EXTRAS] * recorded.extras
    read = fields_reader_for(converter, [slots[name] for name in names], unverified, marks)
    return lambda rows: read(b"".join([b"\xdc", len(rows).to_bytes(2), *rows]))


def _is_plain(converter: Record) -> bool:
    """Return whether each attribute of a record that was read is just its stored value."""
    model, cls = converter.described.model, converter.cls
    # A newer value may be deep within a recursive record, and msgspec refuses odd stored names.
    if converter.is_recursive or not all(
        each.stored_name.isidentifier() for each in converter.slots
    ):
        return False
    if converter.described.style == "dict":
        return True
    if model is not None and model.has_hook:
        return False
    members = [inspect.getattr_static(cls, each.name, None) for each in converter.slots]
    return isinstance(cls.__getattribute__, WrapperDescriptorType) and not any(
        hasattr(type(each), "__get__") and not isinstance(each, _STORAGE) for each in members
    )


def _differs(own: Part, recorded: TypeSpec, slot: Slot) -> bool:
    """Return whether a release may have stored in a field what this code cannot read."""
    part = recorded.fields.get(slot.stored_name)
    return part is None or part.optional > own.optional or part.spec.outline() != own.spec.outline()
