"""Hashes of a machine's state that do not depend on the order in which it was built.

Two nodes with one state may write different snapshots, so snapshots are not compared as they are.

A machine on disk other than SQLite has no hash, because its snapshots may hold the node's notes and
the layout of its files.

Format:

A state has named parts. The hash of a part is the sum, modulo 2**128, of the BLAKE2b hashes (16
bytes, big-endian) of its rows in MessagePack, with dicts in the order of their keys. The `method`
says what the parts and rows are:

    kv            `keys`: each [key, value]
    coordination  the head, each table and the history: the rows of the snapshot
    durable       each table of a `Durable` class: each [key, row], as they are stored
    sqlite        `sqlite_schema` and each table but `_raft_notes`: each row, after its rowid
    bytes         any other machine in memory. `content`: each [byte, count] of its snapshot.
                  `order`: the SHA-256 of the snapshot as the one row

A difference in `order` alone does not count.
"""

from __future__ import annotations

import hashlib
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from itertools import chain, islice
from typing import Any, Final

import msgspec

from raft.codec import PLAIN
from raft.coordination.machine import CoordinationMachine
from raft.interfaces import IStateMachine
from raft.machines.kv import KeyValueStore
from raft.machines.slices import unpacked
from raft.objects.durable.machine import DurableMachine
from raft.objects.table import MISSING
from raft.replica import Replica
from raft.replica.machine import Machine
from raft.sqlite import SQLiteDatabase

BYTES: Final = "bytes"
CONTENT: Final = "content"
ORDER: Final = "order"
_TABLES: Final = ("keys", "leases", "places", "takers", "items", "timers")
_ADDED_TABLES: Final = ("finished", "notes")

_decode: Final = msgspec.msgpack.decode
_Rows = Iterator[tuple[str, Any]]


class StateHash(msgspec.Struct, frozen=True):
    """The hash of each part of a state, in hexadecimal digits."""

    method: str
    parts: dict[str, str]

    def differing(self, other: StateHash) -> list[str]:
        """Return the names of the parts that differ."""
        names = self.parts.keys() | other.parts.keys()
        return sorted(name for name in names if self.parts.get(name) != other.parts.get(name))


class NoHash(Exception):
    """A state machine's state cannot be hashed. The message gives the reason."""


def hash_state(replica: Replica) -> tuple[StateHash, int] | None:
    """Return the hash of the machine's state and about how many bytes were read for it.

    Returns None at the start of a log, while the state still depends on the code alone.

    Raises:
        NoHash: this state machine's state cannot be hashed.
    """
    if replica.versions.is_behind or (replica.schemas and not replica.schemas.active_schema):
        return None
    method, rows = _method_of(replica.machine)
    sums: defaultdict[str, int] = defaultdict(int)
    size_bytes = 0
    try:
        for part, row in rows(replica.machine):
            content = PLAIN.encode_canonical(row)
            sums[part] += int.from_bytes(hashlib.blake2b(content, digest_size=16).digest(), "big")
            # A row of the method `bytes` stands for as many bytes as it counts.
            size_bytes += row[1] if (method, part) == (BYTES, CONTENT) else len(content)
    except Exception as error:
        raise NoHash(
            f"reading the state after entry {replica.last_applied} raised {type(error).__name__}"
        ) from error
    parts = {name: f"{sums[name] % (1 << 128):032x}" for name in sorted(sums)}
    return StateHash(method, parts), size_bytes


def _method_of(machine: IStateMachine) -> tuple[str, Callable[[Any], _Rows]]:
    # A subclass with its own `snapshot` may have more state, in another format.
    snapshot = getattr(type(machine), "snapshot", None)
    if isinstance(machine, DurableMachine):
        return "durable", _durable_rows
    if snapshot is KeyValueStore.snapshot:
        return "kv", _kv_rows
    if snapshot is CoordinationMachine.snapshot:
        return "coordination", _coordination_rows
    if snapshot is SQLiteDatabase.snapshot:
        return "sqlite", _sqlite_rows
    if Machine(machine).on_disk is not None:
        raise NoHash("the snapshots of a machine on disk may differ for equal states")
    return BYTES, _byte_rows


def _chunks(machine: IStateMachine) -> Iterator[bytes]:
    chunks = machine.snapshot()
    try:
        yield from chunks
    finally:
        if (close := getattr(chunks, "close", None)) is not None:
            close()


def _pairs(values: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
    rest = iter(values)
    return zip(rest, rest, strict=True)


def _kv_rows(machine: IStateMachine) -> _Rows:
    values = chain.from_iterable(unpacked(_chunks(machine)))
    for pair in islice(_pairs(values), 1, None):
        yield "keys", pair


def _coordination_rows(machine: CoordinationMachine) -> _Rows:
    slices: Iterator[list[Any]] = unpacked(_chunks(machine))
    yield "head", _decode(next(slices)[1])
    names = chain(_TABLES, _ADDED_TABLES[: machine.active_version - 1], ["history"])
    name = ""
    for values in slices:
        if len(values) == 1:
            name = next(names)
        else:
            yield from ((name, (key, _decode(row))) for key, row in _pairs(values))


def _durable_rows(machine: DurableMachine) -> _Rows:
    for name, rows in machine.store.items():
        yield from ((name, pair) for pair in rows.forwards(MISSING))
    for name, row in _coordination_rows(machine.coordination):
        yield f"coordination {name}", row


def _sqlite_rows(machine: SQLiteDatabase) -> _Rows:
    with closing(sqlite3.connect(machine.path)) as database:
        listed = "SELECT type, name, sql FROM sqlite_schema WHERE tbl_name != '_raft_notes'"
        schema = database.execute(listed).fetchall()
        yield from (("sqlite_schema", row) for row in schema)
        selects = {name: _select(database, name) for kind, name, _ in schema if kind == "table"}
        # Text may be invalid UTF-8, and must hash differently from a blob.
        database.text_factory = lambda text: (text,)
        for name, select in selects.items():
            yield from ((name, row) for row in database.execute(select))


def _select(database: sqlite3.Connection, table: str) -> str:
    """Return the query for all that a table stores; generated columns follow from the others."""
    names = database.execute("SELECT name FROM pragma_table_info(?)", (table,))
    rest = f"{', '.join(_quoted(name) for (name,) in names)} FROM {_quoted(table)}"
    try:
        database.execute(f"SELECT _rowid_, {rest} LIMIT 0")
    except sqlite3.OperationalError:
        return f"SELECT {rest}"
    return f"SELECT _rowid_, {rest}"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _byte_rows(machine: IStateMachine) -> _Rows:
    counts: Counter[int] = Counter()
    digest = hashlib.sha256()
    for chunk in _chunks(machine):
        counts.update(chunk)
        digest.update(chunk)
    yield from ((CONTENT, pair) for pair in counts.items())
    yield ORDER, digest.digest()
