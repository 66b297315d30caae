"""The records that one run of a call has received as arguments, and has left in rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import cached_property
from typing import Any, NamedTuple

from raft.errors import CommandError
from raft.objects.durable.methods.description import Gap
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.values.converters import (
    VALUE,
    Converter,
    Dumping,
    Loading,
    is_wrapper,
    pack,
    unpack,
)
from raft.objects.durable.values.marks import without_marks
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.unknown_fields import Origin, UnknownFields

Address = tuple[Record, object, int]
"""Identifies a stored record in all runs: its converter, its former row, and a serial number."""


class Argument(NamedTuple):
    """A record in the arguments. In all runs, `number` is its position among their maps."""

    number: int
    converter: Record
    gap: Gap
    record: Any
    plain: dict[str, Any]


class Stored(NamedTuple):
    """A record in an encoded row.

    Attributes:
        old: the map that it replaces under the same key, field or dict key, or None.
        displaced: the old item at its position in a list, or None.
        is_in_place: whether it is known to be the object that the command has read from `old`.
    """

    address: Address
    converter: Record
    record: Any
    plain: dict[str, Any]
    old: dict[str, Any] | None
    row: FormerRow
    displaced: object
    is_in_place: bool = False


class FormerRow:
    """A row as it was before the command. `plain` is None for a new one."""

    def __init__(self, field: Field, content: object, plain: Any) -> None:
        self.field = field
        self.content = content
        self.plain = plain

    @cached_property
    def records(self) -> list[Stored]:
        """Its records. Those that have no `old` are within a list or set."""
        if self.plain is None:
            return []
        tracer = Tracer()
        try:
            value = tracer.read(self.field, self.plain)
        except CommandError:
            # A command may replace a row that only a newer release can read.
            return []
        return self.records_in(value, tracer.origins)

    def records_in(self, value: object, origins: dict[int, Origin]) -> list[Stored]:
        """Return the records of an object that was just read from this row."""
        tracer = _FormerTracer()
        tracer.origins = origins
        tracer.begin_encoding()
        tracer.begin_row(self.field, self.content, self.plain)
        self.field.converter.dump(value, dumping_with(tracer), self.plain)
        return tracer.stored


class Tracer(UnknownFields):
    """Lists the records of the rows that a command encodes at its end, in `stored`."""

    needs_old_rows = True

    def __init__(self) -> None:
        super().__init__()
        self.stored: list[Stored] = []
        self._counts: Counter[object] = Counter()
        self._is_encoding = False
        self._former_item: object = None
        self._row: FormerRow

    def read(self, field: Field, plain: Any) -> Any:
        """Return the object of a row, and note the origins of its records."""
        how = Loading()
        how.unknown = self
        return field.load(plain, how)

    def begin_encoding(self) -> None:
        """See `UnknownFields`."""
        super().begin_encoding()
        self._is_encoding = True

    def begin_row(self, field: Field, content: object, old: Any) -> None:
        """See `UnknownFields`."""
        super().begin_row(field, content, old)
        self._row = FormerRow(field, content, old)

    def _item(
        self, converter: Converter, value: object, how: Dumping, displaced: object, old: Any
    ) -> Any:
        before = self._former_item
        self._former_item = displaced
        try:
            return super()._item(converter, value, how, displaced, old)
        finally:
            self._former_item = before

    def complete(self, converter: Record, record: Any, plain: dict[str, Any], old: Any) -> None:
        """See `FieldKeeper`."""
        super().complete(converter, record, plain, old)
        if self._is_encoding:
            place = converter, self._row.content
            self._counts[place] += 1
            address = *place, self._counts[place]
            self.add(Stored(address, converter, record, plain, old, self._row, self._former_item))

    def add(self, stored: Stored) -> None:
        """Take a record whose plain form can still be changed."""
        self.stored.append(stored)


class _FormerTracer(Tracer):
    """Gives no item of a list an `old`."""

    def _equal_items(self, converter: Converter, values: Any, old: list[Any]) -> dict[int, Any]:
        return {}


def nested_records(records: list[Stored]) -> list[Stored]:
    """Return those that replace a map, but are neither a whole row nor a value of a dict."""
    replacing = [each for each in records if each.old is not None]
    replaced = {id(each.old) for each in replacing}
    rows = [each.plain for each in {it.row for it in replacing}]
    dicts = (it for it in maps_in(rows) if id(it) not in replaced and not is_wrapper(it))
    keyed = (*rows, *(value for each in dicts for value in each.values()))
    with_keys = {id(each[VALUE] if is_wrapper(each) else each) for each in keyed}
    return [each for each in replacing if id(each.old) not in with_keys]


def dumping_with(keeper: UnknownFields) -> Dumping:
    """Return options with which `keeper` completes each record."""
    how = Dumping()
    how.unknown = keeper
    return how


def content_in(converter: Record, plain: dict[str, Any], name: str) -> bytes:
    """Return the encoded value of a field in a stored map, or nothing if it has none."""
    return pack(plain[name]) if name in plain else converter.first_defaults.get(name, b"")


def comparable(content: bytes) -> bytes:
    """Return an encoded value without its marks."""
    return pack(without_marks(unpack(content))[0]) if b"$" in content else content


def value_in(converter: Record, plain: dict[str, Any], name: str) -> bytes:
    """Return the `comparable` value of a field in a stored map."""
    return comparable(content_in(converter, plain, name))


def maps_in(plain: Any) -> Iterator[dict[str, Any]]:
    """Yield all maps in a decoded value."""
    if type(plain) is dict:
        yield plain
    for each in plain.values() if type(plain) is dict else plain:
        if type(each) in (dict, list):
            yield from maps_in(each)
