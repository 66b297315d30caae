"""A field of a `Durable` class: the encoding of its keys and rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final

from twisted.logger import Logger

from raft.codec import ENCODE_ERRORS
from raft.codec.encoding import encode_msgpack_into, small_buffer
from raft.errors import CommandError
from raft.objects.durable.state.store import FIELDS, Write
from raft.objects.durable.values import bounds, check, keys, unpack
from raft.objects.durable.values.annotations import converter_of
from raft.objects.durable.values.columns import ColumnReader, Names, column_reader_for
from raft.objects.durable.values.converters import READING, Converter, Dump, Dumping, Loading
from raft.objects.durable.values.generated_reader import UNFIT, reader_for
from raft.objects.durable.values.generated_writer import writer_for
from raft.objects.durable.values.marks import EXTRAS
from raft.objects.durable.values.models import models_in
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.scalars import Choice
from raft.objects.durable.values.specs import Release, TypeSpec, ValueTypeError, fingerprint
from raft.objects.table import MISSING, SortedRows

_log = Logger()

ROW_BYTES: Final = 4 << 20
LARGE_ROW_BYTES: Final = 256 << 10
"""A larger row is reported, since each change of it decodes, encodes and logs all of it."""
MOST_COLUMN_READERS: Final = 64
"""The names that `Table.columns` gets may come from callers, in any number of combinations."""


def bad_value(place: str, error: Exception) -> CommandError:
    """Return the error for a value that cannot be stored or sent. Only txraft's texts are shown."""
    text = (
        error.at(place) if isinstance(error, ValueTypeError) else f"{place}: {type(error).__name__}"
    )
    return CommandError("bad-value", text)


class Field:
    """A field of the class. If it is not a table, it is the row `key` of the table `FIELDS`.

    Attributes:
        types: the annotations of a table's keys and rows, or the one of any other field.
        converter: the converter of its rows, and `key_converter` that of a table's keys.
        place: how a message names one of its rows.
        problem: why this code cannot read what is stored, or an empty string.
        initial: its rows in a new cluster, which count until it `is_recorded`.
        reading: a fingerprint of all in the recorded types that affects the values of its rows.
        is_new: whether the last release that changed the set of fields has added it.
        refusal_count: how often `check_usable` has raised.
        is_tracked: whether a command must remember the rows that it has only read.
        last: the latest bytes of an immutable field that is not a table, with their value.
    """

    # Without slots, CPython reads the attributes of an object more slowly from the thirtieth on.
    __slots__ = (
        "_column_readers",
        "_decode_fast",
        "_dump",
        "_exact_parts",
        "_has_other_decoder",
        "_is_reported",
        "_last_key",
        "_recorded_rows",
        "_typed_key",
        "converter",
        "encode_key",
        "has_models",
        "has_private",
        "has_times",
        "initial",
        "is_new",
        "is_recorded",
        "is_table",
        "is_tracked",
        "key",
        "key_converter",
        "key_spec",
        "lacks_fields",
        "last",
        "name",
        "place",
        "problem",
        "reading",
        "refusal_count",
        "spec",
        "stored_name",
        "table",
        "types",
    )

    def __init__(
        self, name: str, stored_name: str, types: tuple[Any, ...], renamed: Mapping[str, str]
    ) -> None:
        """Raise `ValueTypeError` if values of these types cannot be stored."""
        self.name, self.stored_name, self.types = name, stored_name, types
        self.is_table, self.converter = len(types) == 2, converter_of(types[-1], renamed)
        self.table = stored_name if self.is_table else FIELDS
        self.key = b"" if self.is_table else stored_name.encode()
        self.place = f"{name}[...]" if self.is_table else name
        self.spec = self._recorded_rows = self.converter.spec()
        if self.is_table:
            self.key_converter = converter_of(types[0], renamed)
            self.key_spec = _key_spec(self.key_converter)
            self.spec = TypeSpec("table", (self.key_spec, self.spec))
            self.encode_key = keys.encoder(self.key_spec)
            self.has_times = bounds.has_times(self.key_spec)
            self._typed_key = _key_converter(self.key_converter)
            is_tuple = self.key_converter.kind == "tuple" and "dump" not in vars(self.key_converter)
            self._exact_parts = (
                [each.exact for each in self.key_converter.items] if is_tuple else None
            )
        self.problem, self.initial, self.is_recorded = "", SortedRows(), True
        self.is_tracked, self.lacks_fields = self.converter.is_mutable, False
        self.last: tuple[bytes | None, Any] = None, None
        self._last_key: tuple[bytes | None, Any] = None, None
        self._decode_fast: Callable[[bytes], Any] = self._decode_first
        self._column_readers: dict[Names, ColumnReader | None] = {}
        self._has_other_decoder = False
        self._dump: Dump = self._dump_first
        self._is_reported = False
        self.has_models = bool(models := models_in(self.converter))
        self.has_private = any(each.model.private_names for each in models)
        self.is_new = False
        self.reading = ""
        self.refusal_count = 0

    def learn(self, recorded: TypeSpec, release: Release) -> None:
        """Prepare to read all that the `recorded` spec of this field covers."""
        converter = self.converter
        self._recorded_rows = recorded.items[1] if self.is_table else recorded
        self._column_readers = {}
        converter.learn(self._recorded_rows, release)
        self.reading = fingerprint(recorded.as_read_by(self.spec))
        self.lacks_fields, self.last = release.lacks_fields, (None, None)
        self.is_tracked = converter.is_mutable or release.lacks_fields
        self._decode_fast = self._decode_first

    def check_usable(self) -> None:
        """Raise `CommandError` if this code cannot read what is stored."""
        if self.problem:
            self.refusal_count += 1
            raise CommandError("stored-types", self.problem)

    def begin_with(self, value: Any) -> None:
        """Take the field's default; raise `ValueTypeError` if it cannot be stored."""
        if self.is_table and not isinstance(value, Mapping):
            raise ValueTypeError(f"expected a Table, got {type(value).__name__}")
        for key, row in value.items() if self.is_table else [(None, value)]:
            at = self.checked_key(key) if self.is_table else self.key
            self.initial.exchange(at, check.encoded(self.converter, row))

    def initial_writes(self) -> list[Write]:
        """Return the writes that store the field's default."""
        return [(self.table, key, row) for key, row in self.initial.forwards(MISSING)]

    def checked_key(self, key: Any) -> bytes:
        """Return the bytes of a key that comes back equal, or raise `ValueTypeError`."""
        content, kind = self.encode_key(key), type(key)
        if kind is self.key_converter.exact and (kind is not int or key.bit_length() < 64):
            return content
        if kind is tuple and [*map(type, key)] == self._exact_parts:
            check.packed(key)
            return content
        check.packed(self.key_converter.dump(key, how := Dumping(), None))
        if not how.needs_check:
            return content
        try:
            found = self.key_of(content)
        except (LookupError, OverflowError, ValueError):
            raise ValueTypeError(f"it is not a valid key like {self.key_spec}") from None
        check.compare(key, found)
        check.encoded(self.key_converter, key)
        return content

    def key_of(self, content: bytes, how: Loading = READING) -> Any:
        """Return a key as the class annotates it; raise `ValueTypeError` for an unknown member."""
        # Each index of a table asks for the same key in turn.
        if (last := self._last_key)[0] is not content:
            last = self._last_key = content, keys.decode(content)
        return last[1] if self._typed_key is None else self._typed_key(last[1], how)

    def readable_key(self, content: bytes) -> Any:
        """Return a key for the application; raise `CommandError` for an unknown member."""
        try:
            return self.key_of(content)
        except ValueTypeError as error:
            raise self.unreadable(error) from None

    def comparable(self, bound: bytes, has_prefix: Callable[[bytes], bool]) -> bytes:
        """See `bounds.comparable`. This raises `CommandError`."""
        try:
            return bounds.comparable(bound, has_prefix)
        except ValueTypeError as error:
            raise bad_value(f"a range of {self.name}", error) from None

    def _dump_first(self, value: Any, how: Dumping, old: Any) -> Any:
        self._dump = writer_for(self.converter)
        return self._dump(value, how, old)

    def encode(self, value: Any, how: Dumping) -> bytes:
        """Do what `check.content_of` does, for a row that keeps no unknown fields."""
        try:
            plain = value if type(value) is self.converter.exact else self._dump(value, how, None)
            # This is `pack`, without the cost of its call.
            encode_msgpack_into(plain, buffer := small_buffer())
            return b"" + buffer
        except (RecursionError, *ENCODE_ERRORS):
            return check.content_of(self.converter, value, how)

    def _decode_first(self, content: bytes) -> Any:
        self._decode_fast = reader_for(self.converter)
        return self._decode_fast(content)

    @contextmanager
    def decoding_with(self, decode: Callable[[bytes], Any]) -> Iterator[None]:
        """Let another function decode the rows within the block."""
        before = self._decode_fast, self._has_other_decoder
        self._decode_fast, self._has_other_decoder = decode, True
        try:
            yield
        finally:
            self._decode_fast, self._has_other_decoder = before

    def column_reader(self, names: Names) -> ColumnReader | None:
        """Return the fast path for some fields of the rows, or None if `decode` must read them."""
        if self._has_other_decoder:
            return None
        if names not in (readers := self._column_readers):
            if len(readers) >= MOST_COLUMN_READERS:
                readers.clear()
            readers[names] = column_reader_for(self.converter, self._recorded_rows, names)
        return readers[names]

    def decode(self, content: bytes) -> Any:
        """Return a new object for a stored row, or raise `CommandError`."""
        try:
            return self._decode_fast(content)
        except UNFIT:
            return self.load(unpack(content), READING)

    def load(self, plain: Any, how: Loading) -> Any:
        """Return a new object for the plain form of a stored row, or raise `CommandError`."""
        try:
            return plain if type(plain) is self.converter.exact else self.converter.load(plain, how)
        except ValueTypeError as error:
            raise self.unreadable(error) from None

    def unreadable(self, error: ValueTypeError) -> CommandError:
        """Return the error for a stored key or row that this code does not know."""
        text = f"{error.at(self.place)}. A newer release has stored this row; run that release"
        if any(each.allows_extras or EXTRAS in each.foreign for each in models_in(self.converter)):
            text += ". Or it was stored as an extra field; then widen the type of the new field"
        return CommandError("unreadable-row", text)

    def check_size(self, size_bytes: int) -> None:
        """Report a row above `LARGE_ROW_BYTES` once; raise `ValueTypeError` if it is too large."""
        remedy = "keep a large collection in a Table, with a row for each item"
        if size_bytes > ROW_BYTES:
            raise ValueTypeError(f"a row has at most {ROW_BYTES >> 20} MiB", remedy)
        if not self._is_reported:
            self._is_reported = True
            _log.warn(
                "A row of {field} has {size} KiB. Each change logs all of it, and commands will "
                "fail at {limit} KiB; {remedy}",
                field=self.name,
                size=size_bytes >> 10,
                limit=ROW_BYTES >> 10,
                remedy=remedy,
            )


def key_parts(converter: Converter) -> list[Converter] | None:
    """Return the converters of the parts of a key that is a tuple of a fixed length, or None."""
    if (
        isinstance(converter, Record)
        and converter.described.style == "tuple"
        and not converter.is_recursive
    ):
        return [each.converter for each in converter.slots]
    return [*converter.items] if converter.kind == "tuple" else None


def _key_spec(converter: Converter) -> TypeSpec:
    if (parts := key_parts(converter)) is not None:
        names = (
            [each.stored_name for each in converter.slots] if isinstance(converter, Record) else []
        )
        positions = {name: at for at, name in enumerate(names)}
        return TypeSpec("tuple", tuple(map(_key_spec, parts)), members=positions)
    if converter.kind == "list" and converter.classes[0] is tuple:
        return TypeSpec("list", (_key_spec(converter.items[0]),))
    return TypeSpec("mutable list") if converter.kind == "list" else converter.head()


def _key_converter(converter: Converter) -> Callable[[Any, Loading], Any] | None:
    """Return a function that restores the enums and NamedTuples of a decoded key, if it has any."""
    if isinstance(converter, Choice):
        return converter.load
    parts = key_parts(converter)
    inner = [_key_converter(each) for each in (converter.items if parts is None else parts)]
    if not any(inner) and not isinstance(converter, Record):
        return None
    cls = converter.cls if isinstance(converter, Record) else tuple

    def convert(key: tuple[Any, ...], how: Loading) -> Any:
        pairs = zip(inner * len(key) if parts is None else inner, key, strict=True)
        return tuple.__new__(cls, [each(part, how) if each else part for each, part in pairs])

    return convert
