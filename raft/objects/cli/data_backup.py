"""The reading requests of `raft data`, answered from a backup without a cluster or its class."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile
from typing import Any, Final

import click
import msgspec

from raft.cli.backup_files import opened_stream
from raft.cli.progress import progress
from raft.cli.tables import printable
from raft.errors import StateMachineFailed
from raft.formats.backup_file import BackupReader
from raft.objects.durable.schema.evolution import recorded_in
from raft.objects.durable.schema.plain_json import json_of
from raft.objects.durable.state.store import FIELDS, TYPES, Opened, Store
from raft.objects.durable.values import keys
from raft.objects.durable.values.json_forms import spelled_out
from raft.objects.durable.values.specs import TypeSpec, ValueTypeError
from raft.objects.table import MISSING
from raft.replica.backups import machine_chunks
from raft.security.keys import Keyring

PAGE_ROWS: Final = 500

_encode: Final = msgspec.json.Encoder().encode


class BackupData:
    """The rows of a backup, in memory. Fields have the names that they had when it was taken."""

    def __init__(self, file: str, keyring: Keyring) -> None:
        """Read and verify the whole backup."""
        self._file, self._store = "standard input" if file == "-" else file, Store()
        with (
            progress("Reading"),
            opened_stream(file, False) as stream,
            BackupReader.open(stream or file, keyring) as reader,
        ):
            is_durable = self._load(chunks := reader.chunks())
            for _ in chunks:
                pass
        if not is_durable:
            raise self._error(
                "this is not a backup of a Durable class; restore it into a new cluster"
            )
        parts = recorded_in(self._store[TYPES].get(b"")).fields
        # A present field wins over a deleted one of the same name.
        ordered = sorted(parts.items(), key=lambda pair: not pair[1].absent)
        self._fields = {(at, *part.names)[-1]: (at, part.spec) for at, part in ordered}

    def _load(self, chunks: Iterator[bytes]) -> bool:
        with suppress(ValueError, TypeError, msgspec.DecodeError, StateMachineFailed):
            if (opened := Opened.of(machine_chunks(chunks))).is_durable:
                for _ in self._store.loading(opened.slices):
                    pass
                return True
        return False

    def _error(self, text: str) -> click.ClickException:
        return click.ClickException(printable(f"{self._file}: {text}"))

    def _field(self, name: str) -> tuple[str, TypeSpec]:
        if name not in self._fields:
            names = ", ".join(self._fields) or "none"
            raise self._error(f"it has no field {name}; its fields are {names}")
        return self._fields[name]

    def tables(self) -> list[list[Any]]:
        """Return the name, type, number of rows and size of each field."""
        found: list[list[Any]] = []
        for name, (stored, spec) in self._fields.items():
            if spec.kind == "table":
                rows = self._store[stored]
                size_bytes = sum(len(key) + len(row) for key, row in rows.forwards(MISSING))
                found.append([name, str(spec), rows.count, size_bytes])
            elif (row := self._store[FIELDS].get(stored.encode())) is not MISSING:
                found.append([name, str(spec), None, len(row)])
        return found

    def get(self, name: str, key: str | None) -> bytes:
        """Return the JSON of a row, or of a field that is not a table."""
        stored, spec = self._field(name)
        if (spec.kind == "table") == (key is None):
            remedy = "is a table; give a key" if key is None else "is not a table; give no key"
            raise self._error(f"{name} {remedy}")
        if key is None:
            content = self._store[FIELDS].get(stored.encode())
        else:
            content, spec = self._store[stored].get(self._key(spec, key, False)), spec.items[1]
        if content is MISSING:
            raise self._error(f"{name} has no row {key or ''}")
        return _encode(json_of(spec, content, False))

    def pages(
        self, name: str, prefix: str | None, is_exact: bool
    ) -> Iterator[tuple[list[bytes], int]]:
        """Yield the lines of a table, and its number of rows."""
        stored, spec = self._field(name)
        if spec.kind != "table":
            raise self._error(f"{name} is not a table; use get without a key")
        rows, begin = self._store[stored], b"" if prefix is None else self._key(spec, prefix, True)
        chosen = takewhile(lambda pair: pair[0].startswith(begin), rows.forwards(begin))
        lines = (self._line(name, spec, key, row, is_exact) for key, row in chosen)
        while page := list(islice(lines, PAGE_ROWS)):
            yield page, rows.count
        yield [], rows.count

    def _line(self, name: str, table: TypeSpec, key: bytes, row: bytes, is_exact: bool) -> bytes:
        shown = spelled_out(keys.decode(key))
        try:
            return _encode({"key": shown, "value": json_of(table.items[1], row, is_exact)})
        except ValueTypeError as error:
            error.remedy = "JSON cannot hold it; restore the backup into a new cluster"
            raise self._error(error.at(f"{name}[{_encode(shown).decode()}]")) from None

    def _key(self, table: TypeSpec, text: str, is_prefix: bool) -> bytes:
        """Encode a word of the command line: as JSON if that fits, and otherwise as a string."""
        spec = table.items[0]
        for read in (msgspec.json.decode, str):
            with suppress(ValueTypeError, KeyError, ValueError, msgspec.DecodeError):
                given = read(text)
                if is_prefix and spec.kind == "tuple" and type(given) is not list:
                    given = [given]
                content = keys.encoder(spec)(_typed_key(spec, given))
                return keys.prefix_of(content) if is_prefix else content
        raise self._error(
            f"{text} is not a {'prefix of a key' if is_prefix else 'key'} like {spec}"
        )


def _typed_key(spec: TypeSpec, given: Any) -> Any:
    if not spec.items:
        is_bytes = spec.kind == "bytes"
        return msgspec.convert(given, bytes) if is_bytes else keys.from_plain(spec, given)
    if type(given) is dict:
        given = [given[name] for name in spec.members]
    parts = msgspec.convert(given, list)
    items = spec.items * len(parts) if spec.kind == "list" else spec.items[: len(parts)]
    return tuple(_typed_key(*pair) for pair in zip(items, parts, strict=True))
