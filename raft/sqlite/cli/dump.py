"""raft sql dump: export a consistent copy of the database, as SQL or as a SQLite file.

The database is fetched as a backup, so the cluster only has to take a snapshot. Python's `iterdump`
is not used, because it loses rowids, truncates strings at a NUL, and writes generated columns.
"""

from __future__ import annotations

import math
import os
import re
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from pathlib import Path
from typing import BinaryIO, Final

import click

from raft.cli.cluster_options import Cluster, cluster_options, interruptible, wait_option
from raft.cli.json_output import print_result
from raft.cli.progress import progress
from raft.cli.tables import printable
from raft.cli.waiting import waiting
from raft.sqlite.cli.load import counted, scratch
from raft.sqlite.cli.run import not_sqlite
from raft.sqlite.cli.staging import SCHEMA, private_database
from raft.sqlite.rules import Scalar
from raft.sqlite.tables import columns_of, key_column, quoted, row_id_of
from raft.sqlite.tokens import tokens

BEGIN_SECONDS: Final = 600.0
_LINES_AT_ONCE: Final = 1000
_LARGEST_SHIFT: Final = 62
_EXACT_POWER: Final = 22
"""The highest power of ten that a float holds exactly."""

_UNSAFE: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")
"""Characters that a script cannot contain, or that an editor or terminal would alter or obey."""
_OF_THE_LOG: Final = re.compile(r"\b(now|current_(timestamp|date|time)|raft_\w+)\b|\(\s*\)", re.I)


@click.command()
@cluster_options
@wait_option(BEGIN_SECONDS, "Seconds to wait for a node to start sending the database.")
@click.option("--database", "is_database", is_flag=True, help="Write a database file, not SQL.")
@click.argument("file", type=click.Path(dir_okay=False, allow_dash=True), default="-")
def dump(cluster: Cluster, as_json: bool, wait_seconds: float, is_database: bool, file: str) -> int:
    """Write the database as SQL statements to the new file FILE, or to standard output.

    The dump contains every write that was acknowledged before the command started. The cluster
    keeps serving meanwhile. The command needs temporary space of twice the size of the database.
    """
    if file == "-" and (is_database or as_json):
        raise click.UsageError(f"{'--database' if is_database else '--json'} needs a FILE")
    with interruptible(), _output(file) as output, scratch() as directory:
        copy = Path(output.name) if is_database else directory / "database"
        with waiting("the database", wait_seconds, cluster, is_transfer=True):
            index = _fetch(cluster, directory / "backup", copy, wait_seconds)
        with private_database(copy) as database:
            # The metadata table holds the results of clients' commands, so it is erased securely.
            database.execute("PRAGMA secure_delete = ON")
            database.execute("DROP TABLE _raft_notes")
            tables = sum(kind == "table" for kind, _, _ in database.execute(SCHEMA))
            if not is_database:
                _write(script_of(database), output)
    if file != "-":
        message = f"Dumped {counted(tables)} up to entry {index} into {file}."
        print_result(as_json, printable(message), file=file, index=index, tables=tables)
    return 0


@contextmanager
def _output(file: str) -> Iterator[BinaryIO]:
    """Yield the output stream. A file gets its final name only once it is complete and synced."""
    if file == "-":
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    _refuse_existing(file)
    partial = Path(f"{file}.{os.urandom(4).hex()}.partial")
    try:
        output = open(partial, "xb", opener=lambda path, flags: os.open(path, flags, 0o600))  # noqa: SIM115
    except OSError as error:
        raise click.ClickException(f"{file} cannot be written: {error.strerror}") from error
    try:
        with output:
            yield output
            output.flush()
            os.fsync(output.fileno())
        _refuse_existing(file)
        partial.rename(file)
    finally:
        partial.unlink(missing_ok=True)


def _refuse_existing(file: str) -> None:
    if os.path.lexists(file):
        raise click.ClickException(f"{file} already exists; name a new file")


def _fetch(cluster: Cluster, backup: Path, copy: Path, seconds: float) -> int:
    """Download the cluster's database to `copy`; return the index of the last entry it includes."""
    from raft.formats.backup_file import BackupReader
    from raft.replica.backups import machine_chunks

    with cluster.blocking() as client, progress("Fetching") as done:
        meta = client.backup(str(backup), seconds, progress=done, plain=True).meta
    if meta.machine != "sqlite":
        raise not_sqlite()
    with BackupReader.open(str(backup)) as reader, copy.open("wb") as file:
        file.writelines(machine_chunks(reader.chunks()))
    backup.unlink()
    return meta.index


def _write(lines: Iterator[str], output: BinaryIO) -> None:
    size_bytes = 0
    with progress("Writing", is_shown=not output.isatty()) as done:
        for number, line in enumerate(lines):
            size_bytes += output.write(f"{line}\n".encode(errors="surrogateescape"))
            if not number % _LINES_AT_ONCE:
                done(size_bytes)


def script_of(database: sqlite3.Connection) -> Iterator[str]:
    """Yield statements that recreate the database, in `sqlite3` or through `raft sql load`."""
    database.text_factory = lambda content: content.decode(errors="surrogateescape")
    schema = database.execute(SCHEMA).fetchall()
    tables = {name: sql for kind, name, sql in schema if kind == "table"}
    yield "PRAGMA foreign_keys=OFF;"
    if any(_OF_THE_LOG.search(sql) and "check" in tokens(sql) for sql in tables.values()):
        # A CHECK that depends on the time or the log held when its row was written, but may fail
        # now.
        yield "PRAGMA ignore_check_constraints=ON;"
    yield "BEGIN TRANSACTION;"
    for setting in ("user_version", "application_id"):
        if value := database.execute(f"PRAGMA {setting}").fetchone()[0]:
            yield f"PRAGMA {setting}={value};"
    for name, sql in tables.items():
        yield _terminated(sql)
        yield from _inserts(database, name)
    if any("autoincrement" in tokens(sql) for sql in tables.values()):
        yield "DELETE FROM sqlite_sequence;"
        yield from _inserts(database, "sqlite_sequence")
    yield from (_terminated(sql) for kind, _, sql in schema if kind != "table")
    yield "COMMIT;"


def _terminated(sql: str) -> str:
    """Append a semicolon to a statement, which may end inside a comment."""
    return next(sql + end for end in (";", "\n;", "*/;") if sqlite3.complete_statement(sql + end))


def _inserts(database: sqlite3.Connection, table: str) -> Iterator[str]:
    names = ",".join(map(quoted, columns_of(database.execute, table, kinds=[0])))
    target = quoted(table)
    if row_id := _own_row_ids(database, table):
        names = f"{row_id},{names}"
        target += f"({names})"
    for row in database.execute(f"SELECT {names} FROM {quoted(table)} NOT INDEXED"):  # noqa: S608
        yield f"INSERT INTO {target} VALUES({','.join(map(_literal, row))});"


def _own_row_ids(database: sqlite3.Connection, table: str) -> str:
    """Return the name under which to dump the table's rowid, or "" if that is not needed.

    It is needed if inserting only the columns would renumber the rows.
    """
    name = row_id_of(database.execute, table)
    if name is None or key_column(database.execute, table) is not None:
        return ""
    gaps = f"SELECT min({name}) != 1 OR max({name}) != count(*) FROM {quoted(table)}"  # noqa: S608
    return name if database.execute(gaps).fetchone()[0] else ""


def _literal(value: Scalar) -> str:
    if isinstance(value, str):
        if _UNSAFE.search(value):
            return f"CAST(X'{value.encode(errors='surrogateescape').hex()}' AS TEXT)"
        return "'" + value.replace("'", "''") + "'"
    if isinstance(value, bytes):
        return f"X'{value.hex()}'"
    if isinstance(value, float):
        return _real(value)
    return "NULL" if value is None else str(value)


def _real(value: float) -> str:
    """Return SQL that evaluates to exactly `value`; SQLite parses some decimals inexactly."""
    if math.isinf(value):
        return "9e999" if value > 0 else "-9e999"
    if _is_read_exactly(abs(value)):
        return repr(value)
    fraction, exponent = math.frexp(value)
    count, rest = divmod(abs(exponent - 53), _LARGEST_SHIFT)
    factors = [f"CAST({int(fraction * 2**53)} AS REAL)", *[str(2**_LARGEST_SHIFT)] * count]
    return ("*" if exponent > 53 else "/").join([*factors, str(2**rest)])


def _is_read_exactly(value: float) -> bool:
    """Return whether every version of SQLite, on every processor, reads `repr(value)` as `value`.

    SQLite divides the digits by a power of ten, so both must be exact as floats. Some versions
    round the quotient twice, which goes wrong only close to the middle between two floats.
    """
    decimal = Decimal(repr(value))
    _, digits, exponent = decimal.as_tuple()
    if value >= 2**53 or int(exponent) < -_EXACT_POWER:
        return False
    if value.is_integer():
        return True
    if int("".join(map(str, digits))) > 2**53:
        return False
    return float(abs(decimal - Decimal(value))) < 0.49 * math.ulp(math.nextafter(value, 0))
