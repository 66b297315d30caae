"""A field that only the caller has is read and written for it, as long as it is stored.

Where a written value would have no effect, the call is refused instead; see `Access`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum, auto
from functools import cache
from typing import Any

from raft.errors import CommandError
from raft.objects.base import BAD_ARGUMENT
from raft.objects.durable.callers.tracing import (
    Address,
    Argument,
    Stored,
    comparable,
    content_in,
    value_in,
)
from raft.objects.durable.methods.description import Difference, Gap, path_of
from raft.objects.durable.migrations.due_migrations import names_used
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.serving.served import Served
from raft.objects.durable.values import marks
from raft.objects.durable.values.models import nodes_in
from raft.objects.durable.values.nodes import pack, report_once, unpack
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.unknown_fields import UnknownFields

Source = tuple[Record, dict[str, Any]]
"""A map with the fields that this code lacks, and the converter that knows their defaults."""


class Access(Enum):
    """What a caller can do with a field that this code lacks."""

    STORED = auto()
    """It reads and writes it."""
    NEWER = auto()
    """It reads it, sends it back or resets it. Only a later release could check a new value."""
    MIGRATED = auto()
    """It reads it or sends it back. A migration has used its table, and may have copied it."""
    ERASED = auto()
    """It reads and writes only the default, because the field is `retired` and erased."""
    REPLACED = auto()
    """It cannot read it, and writes only the default."""


Accesses = dict[tuple[type, str], Access]


def accesses_of(served: Served, difference: Difference, version: int) -> Accesses:
    """Decide for each field that only the caller has, and that is or was stored."""
    places = defaultdict(list)
    for field in served.fields:
        for each in nodes_in(field.node):
            if isinstance(each, Record):
                places[each.cls].append((field, each))
    migrated = _migrated_fields(served, difference.version, version)
    found = {}
    for node, gap in difference.gaps.items():
        is_migrated = any(field in migrated for field, _ in places[node.cls])
        for name in gap.only_caller:
            storing = [each for _, each in places[node.cls] if name in each.foreign]
            is_retired = _is_among(served.kind._retired, node, name)
            if node.allows_extras and not storing:
                continue
            if is_migrated and (gap.only_node or not (storing or is_retired)):
                found[node.cls, name] = Access.REPLACED
            elif any(name in each.newer for each in storing) and not node.allows_extras:
                found[node.cls, name] = Access.NEWER
            elif storing:
                found[node.cls, name] = Access.MIGRATED if is_migrated else Access.STORED
            elif is_retired and places[node.cls] and difference.version < version:
                found[node.cls, name] = Access.ERASED
    return found


def _migrated_fields(served: Served, since: int, version: int) -> list[Field]:
    """Return the fields that the migrations after the version `since` may have used."""
    migrations = served.plan.migrations
    if since >= version:
        return []
    if not any(each <= since + 1 for each in migrations):
        # They may have been deleted from the code.
        return served.fields
    functions = [each for at, each in migrations.items() if since < at <= version]
    names = names_used(served, functions, {"former", *(each.name for each in served.fields)})
    return [each for each in served.fields if each.name in names or "former" in names]


def _is_among(listed: Collection[str], node: Record, name: str) -> bool:
    return any(f"{each}.{name}" in listed for each in node.head().classes)


class DeletedFields:
    """Writes those fields for the arguments of one call, over all its runs."""

    def __init__(self, accesses: Accesses) -> None:
        self._accesses = accesses
        self.copies: dict[Address, int] = {}
        """The number of the argument of which a stored record is a copy."""

    def write(self, argument: Argument, stored: Stored) -> None:
        """Give the caller's values to the stored form of an argument, or of its copy."""
        for name in filter(stored.node.foreign.__contains__, argument.gap.only_caller):
            if _is_listed(argument, marks.ABSENT + name):
                continue
            # A command may copy only those fields of a model that are set.
            if name not in argument.plain and argument.record is not stored.record:
                continue
            if content := _given(argument, name):
                stored.plain[name] = unpack(content)
            elif stored.node.foreign[name].optional:
                stored.plain.pop(name, None)

    def find_copies(self, arguments: Iterable[Argument], new: list[Stored]) -> bool:
        """Return whether the command must run again, because it has stored a copy.

        That is the only `new` record of a class, if only one of its `arguments` is not stored.
        """
        by_class = defaultdict(list)
        for each in arguments:
            if any((each.node.cls, name) in self._accesses for name in each.gap.only_caller):
                by_class[each.node.cls].append(each)
        count = len(self.copies)
        for cls, (argument, *others) in by_class.items():
            found = [each for each in new if each.node.cls is cls]
            is_open = not others and argument.number not in self.copies.values()
            if is_open and len(found) == 1 and _is_copy(found[0], argument):
                self.copies[found[0].address] = argument.number
        return len(self.copies) > count

    def check(
        self,
        arguments: Iterable[Argument],
        targets: Mapping[int, list[Stored]] | None,
        former: Callable[[], Iterable[Source]],
    ) -> None:
        """Raise `CommandError` for a value that the caller cannot write.

        `targets` has the stored forms of each argument, and is None in a query. `former` returns
        the records that the call has read, replaced or deleted.
        """

        @cache
        def known(cls: type, name: str) -> set[bytes]:
            return {value_in(node, plain, name) for node, plain in former() if node.cls is cls}

        for argument, name in ((it, at) for it in arguments for at in it.gap.only_caller):
            access = self._accesses.get((argument.node.cls, name), Access.STORED)
            is_default = name not in argument.plain or _is_listed(argument, name)
            if access is Access.STORED or (
                is_default if access is Access.NEWER else targets is None
            ):
                continue
            value = comparable(_given(argument, name))
            changes = [
                value_in(each.node, each.old, name) != value_in(each.node, each.plain, name)
                for each in (targets or {}).get(argument.number, ())
                if each.old is not None and name in each.node.foreign
            ]
            is_kept = is_default or (
                access in (Access.NEWER, Access.MIGRATED)
                and value in known(argument.node.cls, name)
            )
            if any(changes) or not is_kept:
                raise CommandError(BAD_ARGUMENT, _no_field(argument.node, name, access))


def _is_listed(argument: Argument, entry: str) -> bool:
    return type(listed := argument.plain.get(marks.DEFAULTS)) is list and entry in listed


def _given(argument: Argument, name: str) -> bytes:
    if name not in argument.plain:
        return argument.gap.only_caller[name]
    return pack(_as_stored(argument.plain[name]))


def _as_stored(plain: Any) -> Any:
    if type(plain) is not dict:
        return [*map(_as_stored, plain)] if type(plain) is list else plain
    keys = marks.DEFAULTS, marks.CARRIED, marks.CONVERTED
    return {at: _as_stored(each) for at, each in plain.items() if at not in keys}


def _is_copy(stored: Stored, argument: Argument) -> bool:
    """Return false if a record has kept a former value in place of the argument's."""
    node = stored.node
    return stored.old is None or not any(
        value_in(node, stored.old, name) == value_in(node, stored.plain, name)
        for _, name, _, _ in node.slots
        if name in argument.plain
        and type(argument.plain[name]) not in (dict, list)
        and argument.plain[name] != stored.plain.get(name)
    )


def _no_field(node: Record, name: str, access: Access) -> str:
    text = f"{node.cls.__name__} has no field {name[:100]}"
    if access is Access.NEWER:
        return f"{text} in this release; deploy the nodes, or roll this caller back"
    return f"{text} since a migration; deploy this caller"


class Answer(UnknownFields):
    """Adds those fields to the records of a result. `sources` has their maps by their `id`.

    Attributes:
        refusal: why the caller must not get the result, or an empty string.
    """

    def __init__(
        self, gaps: Mapping[Record, Gap], accesses: Accesses, sources: Mapping[int, Source]
    ) -> None:
        super().__init__()
        self._gaps = gaps
        self._accesses = accesses
        self._sources = sources
        self.refusal = ""

    def source_of(self, record: object) -> dict[str, Any] | None:
        """See `FieldKeeper`."""
        return self._sources.get(id(record), (None, None))[1]

    def complete(self, node: Record, record: Any, plain: dict[str, Any], old: Any) -> None:
        """See `FieldKeeper`."""
        source = self._sources.get(id(record))
        for name, default in self._gaps[node].only_caller.items() if node in self._gaps else ():
            access = self._accesses.get((node.cls, name))
            if access is Access.REPLACED:
                self.refusal = _no_field(node, name, access)
            elif source is None or access in (None, Access.ERASED):
                report_once(
                    f"A caller gets the default of {path_of(node, name)}, because this release "
                    "lacks that field, and the result is no stored record that has it; deploy the "
                    "same release on the nodes and the caller"
                )
            elif (content := content_in(*source, name)) and (
                name in source[1] or content != default
            ):
                plain[name] = _as_stored(unpack(content))
