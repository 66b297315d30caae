"""The checksum of a database: of its schema and its rows, and not of its pages.

It is the sum, modulo 2**64, of a hash of each row, so the order of a scan does not matter. Values
are hashed as Python gets them: SQLite's own conversions to text differ between its versions. Nodes
of different releases compare these checksums, so the definition must not change.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec
from zope.interface import implementer

from raft.replica.checksums import ChecksumAbandoned, IChecksumView
from raft.sqlite.files import reading, wal_of
from raft.sqlite.tables import columns_of, quoted, row_id_of

_ROWS_BETWEEN_CHECKS: Final = 1000
_COLUMNS_AT_ONCE: Final = 1000
"""A table may have as many columns as a result can, which would leave none for the rowid."""

_USERS: Final = r"name NOT LIKE 'sqlite\_%' ESCAPE '\' AND name != '_raft_notes'"
_SCHEMA: Final = f"SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE {_USERS}"  # noqa: S608
_TABLES: Final = f"""SELECT name FROM sqlite_schema
WHERE type = 'table' AND ({_USERS} OR name = 'sqlite_sequence')"""  # noqa: S608

_encode: Final = msgspec.msgpack.encode


@implementer(IChecksumView)
class ChecksumView:
    """Computes the checksum of a database at one moment, in a read transaction of its own."""

    def __init__(self, path: Path, wal_bytes: int) -> None:
        """Begin a read transaction on the database at `path`.

        The `-wal` file grows while the transaction lasts. The checksum is abandoned once that
        growth exceeds the larger of `wal_bytes` and the database's size.
        """
        self._wal = wal_of(path)
        self._most_wal_bytes = self._wal.stat().st_size + max(wal_bytes, path.stat().st_size)
        self._is_interrupted = False
        self._in_use = threading.Lock()
        self._reader = reading(path)

    def checksum(self) -> int:
        """Read the schema and all rows, and return their 64-bit checksum.

        Raises `ChecksumAbandoned` after `interrupt` or if the `-wal` file has grown too much, and
        `sqlite3.Error` if reading fails.
        """
        with self._in_use:
            self._check()
            scans = list(self._scans())
            # Text may be invalid UTF-8, and must hash differently from a blob of the same bytes.
            self._reader.text_factory = partial(msgspec.msgpack.Ext, 0)
            return sum(self._sum_of(label, sql) for label, sql in scans) % 2**64

    def _scans(self) -> Iterator[tuple[object, str]]:
        """Yield `(label, sql)` for queries that together read all that the checksum covers.

        The label is hashed with each row, so that equal rows of different tables differ.
        """
        yield "user_version", "PRAGMA user_version"
        yield "application_id", "PRAGMA application_id"
        yield "schema", _SCHEMA
        execute = self._reader.execute
        for (table,) in execute(_TABLES).fetchall():
            self._check()
            # Virtual columns are not stored: reading them would run this SQLite's functions.
            columns = [quoted(each) for each in columns_of(execute, table, kinds=(0, 3))]
            row_id = None if table == "sqlite_sequence" else row_id_of(execute, table)
            step = _COLUMNS_AT_ONCE if row_id else len(columns)
            for start in range(0, len(columns), step):
                names = ", ".join(filter(None, [row_id, *columns[start : start + step]]))
                yield (table, start), f"SELECT {names} FROM {quoted(table)} NOT INDEXED"  # noqa: S608

    def _sum_of(self, label: object, sql: str) -> int:
        total, labelled = 0, blake2b(_encode(label), digest_size=8)
        # Python releases the GIL for each row.
        with closing(self._reader.execute(sql)) as rows:
            for count, row in enumerate(rows, 1):
                if self._is_interrupted or not count % _ROWS_BETWEEN_CHECKS:
                    self._check()
                hashed = labelled.copy()
                hashed.update(_encode(row))
                total += int.from_bytes(hashed.digest())
        return total

    def _check(self) -> None:
        if self._is_interrupted:
            raise ChecksumAbandoned("it was interrupted")
        # The file is gone after a restore, and grows no more.
        with suppress(FileNotFoundError):
            if self._wal.stat().st_size > self._most_wal_bytes:
                raise ChecksumAbandoned(
                    f"the checksum was abandoned, because {self._wal} "
                    "grew too much while it was computed"
                )

    def interrupt(self) -> None:
        """Stop `checksum` after its current row."""
        self._is_interrupted = True

    def close(self) -> None:
        """End the transaction."""
        self.interrupt()
        with self._in_use:
            self._reader.close()
