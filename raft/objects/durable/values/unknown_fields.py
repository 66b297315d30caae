"""Keeps the stored fields that this release lacks, or fails the command that would drop them.

A record that was read gets its own back, wherever it is stored. A new record gets those of the one
that it replaces under the same key of a table. A record within another record, also as the value of
a dict, must equal its predecessor, or carry the same newer fields, which a proxy gets from a query
and sends back. Otherwise the command fails. If a command replaces all items of a list, each gets
those of an equal former one. If it has read records of a class with newer fields, that needs an
equal list whose old items are stored nowhere else. Elsewhere, a copy cannot be told from a new
record for certain. So a command fails if it stores a new record, and

- drops a record of that class that has a value in a newer release's field, unless the new one is a
  list's item and the item that had its position is still stored, or
- took at least half of the new record's values from such a record.

A field that has its first default needs no protection, because a row without it reads the same.
Nor does one that this release has deleted, or it could never be used again. If such a value goes
with a replaced item of a list, that is reported once.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from sys import getrefcount
from typing import Any, NamedTuple

from raft.objects.durable.values.converters import (
    READING,
    Converter,
    Dumping,
    Loading,
    pack,
    report_once,
    unpack,
)
from raft.objects.durable.values.marks import EXTRAS, without_marks
from raft.objects.durable.values.models import converters_in
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.specs import ValueTypeError
from raft.objects.durable.values.unions import Union


class Origin(NamedTuple):
    """A record that was read, with its unknown fields.

    Attributes:
        newer: the name of a field that must not be dropped, or an empty string.
        plain: the map from which it was read.
    """

    converter: Record
    record: Any
    fields: dict[str, Any]
    newer: str
    plain: Any


class New(NamedTuple):
    """A record that the command has made. `kept` counts the values that its predecessor had too."""

    converter: Record
    record: Any
    old: Any
    kept: int
    place: str
    displaced: object
    """The plain item that had its position in a list, or None."""


class UnknownFields:
    """The records of one command whose classes lack stored fields.

    Attributes:
        origins: those that it has read, by their `id`.
        recent: those that were read since the caller last emptied this list.
        place: the name of the field whose row is being encoded.
        recreated: the `id` of the former content of each row that was deleted, and assigned again.
    """

    needs_old_rows = False
    """Whether `begin_row` is also wanted for the fields whose classes lack nothing."""

    def __init__(self) -> None:
        self.origins: dict[int, Origin] = {}
        self.recent: list[Origin] = []
        self.place = ""
        self.recreated: set[int] = set()
        self._lacks_fields = False
        self._read_classes: set[type] = set()
        self._stored: set[int] = set()
        """The `id` of each map whose unknown fields are in an encoded row."""
        self._new: list[New] = []
        self._replaced: list[Origin] = []
        self._equalled: dict[int, Origin] = {}
        """The records of each list that was read and replaced by an equal one, by their maps."""
        self._stored_origins: set[int] = set()
        self._inherited: set[int] = set()
        """The `id` of each map whose newer fields a new record has inherited."""
        self._unlike: set[int] = set()
        """Those among them whose new record is in a field, and may be an unrelated record."""
        self._displaced: object = None
        self._uncarried: set[int] = set()

    def note(self, converter: Record, record: Any, plain: dict[str, Any]) -> None:
        """Remember a record that was read from `plain`."""
        fields = _foreign_in(converter, plain)
        name = _newer_in(converter, fields)
        origin = self.origins[id(record)] = Origin(converter, record, fields, name, plain)
        self.recent.append(origin)
        self._read_classes.add(converter.cls)
        if name and converter.described.model is not None:
            # Its copies then have them too.
            converter.carry_newer(record, plain)
        elif name:
            self._uncarried.add(id(record))

    def note_row(self, field: Any, content: bytes, value: object) -> None:
        """Take the object of a row that the command has just read, and may change in place."""

    def carry(self) -> None:
        """Let the records that were read take their newer fields into a job or timer."""
        while self._uncarried:
            if (origin := self.origins.get(self._uncarried.pop())) is not None:
                origin.converter.carry_newer(origin.record, origin.plain)

    def forget(self, origins: list[Origin]) -> None:
        """Forget records of a row that the command no longer has."""
        for each in origins:
            del self.origins[id(each.record)]

    @property
    def has_newer_fields(self) -> bool:
        """Whether a record that was read has a field that must not be dropped."""
        return any(each.newer for each in self.origins.values())

    def forget_unused(self, needed: Iterable[Origin]) -> None:
        """Forget the records to which nothing refers, except for those `needed` by `forget`."""
        self.recent = []
        kept = {id(each.record) for each in needed}
        probe = [object()]
        unused = getrefcount(probe[0])
        # A record is noted after its parts, to which it refers.
        for at in reversed(list(self.origins)):
            if at not in kept and getrefcount(self.origins[at].record) <= unused:
                del self.origins[at]

    def begin_encoding(self) -> None:
        """Forget the findings of earlier encodings."""
        self._stored, self._new = set(), []
        self._replaced = []
        self._equalled = {}
        self._stored_origins, self._inherited, self._unlike = set(), set(), set()

    def begin_row(self, field: Any, content: object, old: Any) -> None:
        """Begin to encode a row that had the bytes `content`, and that replaces the plain `old`."""
        self.place = field.place
        self._lacks_fields = field.lacks_fields

    def complete(self, converter: Record, record: Any, plain: dict[str, Any], old: Any) -> None:
        """Add unknown fields to the `plain` form of `record`, which replaces the map `old`."""
        if old and self._inherited:
            self._compare_nested(converter, record, old)
        if (origin := self.origins.get(id(record))) is not None:
            # Another place may have another class in the newer release.
            source, fields = origin.converter, origin.fields
            plain |= {at: fields[at] for at in fields if _has_field(converter, source, at)}
            self._stored.add(id(origin.plain))
            self._stored_origins.add(id(origin.plain))
        elif converter.foreign:
            kept = sum(old.get(name) == each for name, each in plain.items()) if old else 0
            self._new.append(New(converter, record, old, kept, self.place, self._displaced))
            if old:
                plain |= _foreign_in(converter, old)
                self._stored.add(id(old))
                if _newer_in(converter, old) and not _was_read_with(converter, record, old):
                    self._inherited.add(id(old))
            elif (carried := converter.carried_by(record)) is not None:
                plain |= {at: each for at, each in carried.fields.items() if at in converter.newer}

    def _compare_nested(self, converter: Record, record: Any, old: dict[str, Any]) -> None:
        """Note the fields of `record` whose new records differ from those that they replace."""
        for name, at, inner, _ in converter.slots:
            if maps := self._inherited.intersection(map(id, _nested_maps(inner, old.get(at)))):
                value = record[name] if isinstance(record, dict) else getattr(record, name)
                with suppress(ValueTypeError):
                    if _known_part(inner, value) == _known_part(
                        inner, inner.load(old[at], READING)
                    ):
                        continue
                self._unlike |= maps

    def source_of(self, record: object) -> dict[str, Any] | None:
        """See `FieldKeeper`."""
        origin = self.origins.get(id(record))
        return None if origin is None else origin.plain

    def items(
        self, converter: Converter, values: Any, how: Dumping, old: list[Any]
    ) -> Iterator[Any]:
        """See `FieldKeeper`."""
        equal = self._equal_items(converter, values, old)
        count = len(self._new)
        found = []
        for at, each in enumerate(values):
            found.append(
                self._item(converter, each, how, old[min(at, len(old) - 1)], equal.get(at))
            )
            yield found[-1]
        for record in {each.converter for each in self._new[count:] if each.old is None}:
            _report_lost_values(record, old, found, self.place)

    def _equal_items(self, converter: Converter, values: Any, old: list[Any]) -> dict[int, Any]:
        """Return the old item for the positions of a list that the command has replaced."""
        converters = converters_in(converter) if self._lacks_fields else ()
        if not (
            records := [each for each in converters if isinstance(each, Record) and each.foreign]
        ):
            return {}
        if not any(each.newer for each in records):
            if self._has_origin(converter, values) or not _has_values(records, pack(old)):
                return {}
            return self._paired_items(converter, values, old)
        if not any(each.cls in self._read_classes for each in records):
            return self._paired_items(converter, values, old)
        if len(values) != len(old) or any(id(each) in self.origins for each in values):
            return {}
        how = Loading()
        how.unknown = former = UnknownFields()
        with suppress(ValueTypeError):
            pairs = ((it, converter.load(at, how)) for it, at in zip(values, old, strict=True))
            if all(_known_part(converter, it) == _known_part(converter, at) for it, at in pairs):
                self._equalled |= {id(it.plain): it for it in former.origins.values() if it.newer}
                return dict(enumerate(old))
        return {}

    def _has_origin(self, converter: Converter, values: Any) -> bool:
        """Return whether an item is, or contains, a record that the command has read."""
        if not self.origins or (isinstance(converter, Record) and converter.foreign):
            return any(id(each) in self.origins for each in values)
        how = Dumping()
        how.unknown = probe = UnknownFields()
        probe.origins = self.origins
        with suppress(ValueTypeError):
            for each in values:
                converter.dump(each, how, None)
                if probe._stored_origins:
                    return True
        return False

    def _paired_items(self, converter: Converter, values: Any, old: list[Any]) -> dict[int, Any]:
        """Pair equal items at any positions. The list has none of its former objects."""
        how = Loading()
        how.unknown = former = UnknownFields()
        items = defaultdict(list)
        positions = defaultdict(list)
        for each in old:
            with suppress(ValueTypeError):
                items[_known_part(converter, converter.load(each, how))].append(each)
        for at, each in enumerate(values):
            with suppress(ValueTypeError):
                positions[_known_part(converter, each)].append(at)
        found: dict[int, Any] = {}
        for part, same in items.items():
            # Otherwise it is unknown which of them was removed.
            if len(positions[part]) >= len(same) or same.count(same[0]) == len(same):
                found.update(zip(positions[part], same, strict=False))
        if len(found) < len(values):
            # One of the other items may be an edited one.
            self._replaced += [each for each in former.origins.values() if each.newer]
        return found

    def _item(
        self, converter: Converter, value: object, how: Dumping, displaced: object, old: Any
    ) -> Any:
        before = self._displaced
        self._displaced = None if id(value) in self.origins else old or displaced
        try:
            return converter.dump(value, how, old)
        finally:
            self._displaced = before

    def check(self) -> None:
        """Raise `ValueTypeError` with the name of a newer field that would be dropped."""
        for new in self._new if self._unlike else ():
            if id(new.old) in self._unlike:
                raise _lost(
                    new.converter, _newer_in(new.converter, new.old), "drop or misplace", new.place
                )
        precious = [each for each in self.origins.values() if each.newer] if self._new else []
        precious += self._replaced
        dropped = {it.converter.cls: it for it in precious if id(it.plain) not in self._stored}
        sources = {id(it): each for each in precious for it in _values(each) if _is_unique(it)}
        for new in self._new if precious else ():
            found = (sources[id(each)] for each in _values(new) if id(each) in sources)
            replaced = None if id(new.displaced) in self._stored else dropped.get(new.converter.cls)
            lost = replaced or next((it for it in found if _is_copy(new, it)), None)
            if lost is None and id(new.old) in self._stored_origins:
                # It may be the same item, or a new one after the former was archived.
                lost = self._equalled.get(id(new.old))
            if lost is not None:
                raise _lost(lost.converter, lost.newer, "drop", new.place)


def _lost(converter: Record, stored_name: str, verb: str, place: str) -> ValueTypeError:
    name = f"{converter.cls.__name__}.{converter.foreign[stored_name].names[-1]}"
    return ValueTypeError(
        f"this command would {verb} {name}, which a newer release has stored",
        "run that release, or let the command change the stored record in place. If the field is "
        f"not needed again, write retired=['{name}'] in the class statement",
    ).within(place)


def _newer_in(converter: Record, plain: dict[str, Any]) -> str:
    """Return the name of a newer release's field that does not have its default, or ""."""
    newer = (it for it in converter.newer if it in plain)
    return next(
        (it for it in newer if not _is_default(plain[it], converter.foreign[it].default)), ""
    )


def _was_read_with(converter: Record, record: object, old: dict[str, Any]) -> bool:
    """Return whether a record carries the newer fields of `old`, as the newer release would."""
    if (carried := converter.carried_by(record)) is None:
        return False
    own, stored = ({at: it.get(at) for at in converter.newer} for it in (carried.fields, old))
    return bool(without_marks(own)[0] == without_marks(stored)[0])


def _nested_maps(converter: Converter | None, plain: Any) -> Iterator[Any]:
    """Yield the maps of the records in a stored value, except for those in lists."""
    if isinstance(converter, Union):
        converter, plain = converter.member_of(plain)
    if isinstance(converter, Record) and type(plain) is dict:
        yield plain
        for each in converter.slots:
            yield from _nested_maps(each.converter, plain.get(each.stored_name))
    elif converter is not None and converter.kind == "tuple" and type(plain) is list:
        for item, part in zip(converter.items, plain, strict=False):
            yield from _nested_maps(item, part)
    elif converter is not None and converter.kind == "dict" and type(plain) is dict:
        for part in plain.values():
            yield from _nested_maps(converter.items[1], part)


def _known_part(converter: Converter, value: object) -> bytes:
    content = pack(plain := converter.dump(value, Dumping(), None))
    return pack(without_marks(plain)[0]) if b"$" in content else content


def _has_values(records: list[Record], content: bytes) -> bool:
    return any(_count_values(each, name, content) for each in records for name in each.foreign)


def _count_values(converter: Record, name: str, content: bytes) -> int:
    """Return an upper bound of the encoded records in which a field does not have its default."""
    default = converter.foreign[name].default
    return content.count(pack(name)) - (content.count(pack(name) + default) if default else 0)


def _report_lost_values(converter: Record, old: list[Any], new: list[Any], place: str) -> None:
    for name in converter.deleted:
        if _count_values(converter, name, pack(new)) < _count_values(converter, name, pack(old)):
            path = f"{converter.cls.__name__}.{converter.foreign[name].names[-1]}"
            report_once(
                f"A command has replaced a list's item in {place} that had a value in the deleted "
                f"field {path}. Code that still has this field reads its default in the new item. "
                "To keep the value, let the command change the stored item in place. If the field "
                f"is not needed again, write retired=['{path}'] in the class statement"
            )


def _foreign_in(converter: Record, plain: dict[str, Any]) -> dict[str, Any]:
    found = {name: plain[name] for name in converter.foreign if name in plain}
    return found | {EXTRAS: converter.undeclared_extras(plain)} if EXTRAS in found else found


def _is_default(plain: object, default: bytes) -> bool:
    """Return whether a field has its encoded default, whatever is set in that."""
    return bool(default) and pack(without_marks(plain)[0]) == pack(
        without_marks(unpack(default))[0]
    )


def _has_field(converter: Record, source: Record, name: str) -> bool:
    if converter is source:
        return True
    found = converter.foreign.get(name)
    return found is not None and found.spec.outline() == source.foreign[name].spec.outline()


def _values(of: Origin | New) -> list[Any]:
    record = of.record
    names = (each.name for each in of.converter.slots)
    return [record.get(it) if isinstance(record, dict) else getattr(record, it) for it in names]


def _is_unique(value: object) -> bool:
    """Return whether a decoded value is an object of its own, which Python does not share."""
    if value is None or isinstance(value, bool | Enum):
        return False
    if isinstance(value, str | bytes | tuple | frozenset):
        return len(value) > isinstance(value, str | bytes)
    return not (type(value) is int and -5 <= value <= 256)


def _is_copy(new: New, origin: Origin) -> bool:
    """Return whether `new` looks like a copy of `origin`, and less like one of its predecessor."""
    if new.converter.cls is not origin.converter.cls or new.old is origin.plain:
        return False
    shared = sum(one is other for one, other in zip(_values(new), _values(origin), strict=True))
    return 2 * shared >= len(new.converter.slots) and shared > new.kept
