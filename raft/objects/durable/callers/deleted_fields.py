"""A field that only the caller has is read and written for it, as long as it is stored.

Where a written value would have no effect, the call is refused instead; see `Access`.

A job or a copied result gives the caller a default in place of the stored value. That must erase
nothing. So once the caller has received such a default, or this node has sent one, only an object
that was loaded with the stored value can reset it. That caller needs the object to replace it, too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any, Final
from zlib import crc32

from raft.errors import CommandError
from raft.objects.base import BAD_ARGUMENT
from raft.objects.durable.callers.access import Access, Accesses
from raft.objects.durable.callers.tracing import (
    Address,
    Argument,
    Stored,
    comparable,
    content_in,
    value_in,
)
from raft.objects.durable.methods.description import Gap, path_of
from raft.objects.durable.values import marks
from raft.objects.durable.values.converters import pack, report_once, unpack
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.unknown_fields import UnknownFields

Source = tuple[Record, dict[str, Any]]
"""A map with the fields that this code lacks, and the converter that knows their defaults."""

_sent_defaults: Final[set[tuple[type, str]]] = set()
"""The fields that a result of this process has lacked. Any caller may save such a result."""


class DeletedFields:
    """Writes those fields for the arguments of one call, over all its runs."""

    def __init__(self, accesses: Accesses) -> None:
        self._accesses = accesses
        self.refusal = ""
        self.copies: dict[Address, int] = {}
        """The number of the argument of which a stored record is a copy."""

    def write(self, argument: Argument, stored: Stored) -> None:
        """Give the caller's values to the stored form of an argument, or of its copy."""
        for name in filter(stored.converter.foreign.__contains__, argument.gap.only_caller):
            if marks.READ + name not in argument.plain and self._keeps(argument, stored, name):
                continue
            # A command may copy only those fields of a model that are set.
            if name not in argument.plain and argument.record is not stored.record:
                continue
            if content := _given(argument, name):
                stored.plain[name] = unpack(content)
            elif stored.converter.foreign[name].optional:
                stored.plain.pop(name, None)

    def _keeps(self, argument: Argument, stored: Stored, name: str) -> bool:
        """Return whether the former value stays, for an argument that was not loaded with it."""
        converter = stored.converter
        access = self._accesses.get((converter.cls, name))
        if stored.old is None or access is Access.REPLACED:
            return False
        former = value_in(converter, stored.old, name)
        if former == comparable(_given(argument, name)):
            return False
        path = path_of(converter, name)
        if _has_default(argument, name):
            is_informed = knows(argument, name) and (converter.cls, name) not in _sent_defaults
            if is_informed and access is Access.STORED:
                return False
            report_once(
                f"The stored value of {path} is kept, although a caller has sent its default, "
                "because this release lacks that field; deploy the same release on the nodes and "
                "the caller, or reset it in the object that the caller has loaded"
            )
            return True
        if not knows(argument, name) and former != value_in(converter, {}, name):
            self.refusal = (
                f"this call would overwrite {path}, which this release lacks, and whose value the "
                "caller may not have received; deploy the same release on the nodes and the caller"
            )
        return False

    def find_copies(self, arguments: Iterable[Argument], new: list[Stored]) -> bool:
        """Return whether the command must run again, because it has stored a copy.

        That is the only `new` record of a class, if only one of its `arguments` is not stored.
        """
        by_class = defaultdict(list)
        for each in arguments:
            if any((each.converter.cls, name) in self._accesses for name in each.gap.only_caller):
                by_class[each.converter.cls].append(each)
        count = len(self.copies)
        for cls, (argument, *others) in by_class.items():
            found = [each for each in new if each.converter.cls is cls]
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
            return {
                value_in(converter, plain, name)
                for converter, plain in former()
                if converter.cls is cls
            }

        for argument, name in ((it, at) for it in arguments for at in it.gap.only_caller):
            access = self._accesses.get((argument.converter.cls, name), Access.STORED)
            is_default = _has_default(argument, name)
            if access is Access.STORED or (
                is_default if access is Access.NEWER else targets is None
            ):
                continue
            value = comparable(_given(argument, name))
            if access is not Access.REPLACED and argument.plain.get(marks.READ + name) == crc32(
                value
            ):
                continue
            places = (targets or {}).get(argument.number, ())
            changes = (_changes(each, name, access, argument.gap) for each in places)
            is_kept = is_default or (
                access in (Access.NEWER, Access.MIGRATED)
                and value in known(argument.converter.cls, name)
            )
            if any(changes) or not is_kept:
                raise CommandError(BAD_ARGUMENT, _no_field(argument.converter, name, access))
        if self.refusal:
            raise CommandError(BAD_ARGUMENT, self.refusal)


def knows(argument: Argument, name: str) -> bool:
    """Return whether the caller has a field, and cannot have missed its stored value."""
    return name in argument.gap.only_caller and not _is_listed(argument, marks.ABSENT + name)


def _changes(stored: Stored, name: str, access: Access, gap: Gap) -> bool:
    """Return whether a write may be meant to change the field of the record that it replaces."""
    converter = stored.converter
    if (old := stored.old) is None:
        return False
    if name in converter.foreign and value_in(converter, old, name) != value_in(
        converter, stored.plain, name
    ):
        return True
    # The value has moved. Only new fields that all have their defaults show that it is the default.
    return access is Access.REPLACED and (
        not gap.only_node
        or any(
            value_in(converter, old, each) != value_in(converter, {}, each)
            for each in gap.only_node
        )
    )


def _has_default(argument: Argument, name: str) -> bool:
    return name not in argument.plain or _is_listed(argument, name)


def _is_listed(argument: Argument, entry: str) -> bool:
    return type(listed := argument.plain.get(marks.DEFAULTS)) is list and entry in listed


def _given(argument: Argument, name: str) -> bytes:
    if name not in argument.plain:
        return argument.gap.only_caller[name]
    return pack(marks.as_stored(argument.plain[name]))


def _is_copy(stored: Stored, argument: Argument) -> bool:
    """Return false if a record has kept a former value in place of the argument's."""
    converter = stored.converter
    return stored.old is None or not any(
        value_in(converter, stored.old, name) == value_in(converter, stored.plain, name)
        for _, name, _, _ in converter.slots
        if name in argument.plain
        and type(argument.plain[name]) not in (dict, list)
        and argument.plain[name] != stored.plain.get(name)
    )


def _no_field(converter: Record, name: str, access: Access) -> str:
    text = f"{converter.cls.__name__} has no field {name[:100]}"
    if access is Access.NEWER:
        return f"{text} in this release; deploy the nodes, or roll this caller back"
    return f"{text} since a migration; deploy this caller"


class Answer(UnknownFields):
    """Adds those fields to the records of a result. `sources` has their maps by their `id`.

    Attributes:
        refusal: why the caller must not get the result, or an empty string.
        hidden: the defaults that the caller does not get for the fields that it lacks. It would
            send them back, and so undo a migration that has filled such a field in between.
        sends_newer_fields: see `OtherCall`.
    """

    sends_newer_fields = False

    def __init__(
        self, gaps: Mapping[Record, Gap], accesses: Accesses, sources: Mapping[int, Source]
    ) -> None:
        super().__init__()
        self._gaps = gaps
        self._accesses = accesses
        self._sources = sources
        self.hidden: Mapping[Record, Mapping[str, bytes]] = {}
        self.refusal = ""

    def source_of(self, record: object) -> dict[str, Any] | None:
        """See `FieldKeeper`."""
        return self._sources.get(id(record), (None, None))[1]

    def complete(self, converter: Record, record: Any, plain: dict[str, Any], old: Any) -> None:
        """See `FieldKeeper`."""
        for name in self._gaps[converter].only_node if converter in self.hidden else ():
            if name in plain and pack(plain[name]) == self.hidden[converter][name]:
                del plain[name]
        source = self._sources.get(id(record))
        if self.sends_newer_fields and source is not None:
            plain |= {at: each for at, each in source[1].items() if at in source[0].newer}
        for name, default in (
            self._gaps[converter].only_caller.items() if converter in self._gaps else ()
        ):
            access = self._accesses.get((converter.cls, name))
            if access is Access.REPLACED:
                self.refusal = _no_field(converter, name, access)
            elif source is None or access in (None, Access.ERASED):
                if access is Access.STORED:
                    _sent_defaults.add((converter.cls, name))
                report_once(
                    f"A caller gets the default of {path_of(converter, name)}, because this "
                    "release lacks that field, and the result is not a stored record that has it; "
                    "deploy the same release on the nodes and the caller"
                )
            else:
                content = content_in(*source, name)
                if name in source[0].foreign:
                    plain[marks.READ + name] = crc32(comparable(content))
                elif marks.READ + name in source[1]:
                    # The result is an argument, which knows no more than it did.
                    plain[marks.READ + name] = source[1][marks.READ + name]
                if content and (name in source[1] or content != default):
                    plain[name] = marks.as_stored(unpack(content))
