"""A log of the SQLite machine as a release applies it, through all of its versions from 2 on.

    python make_sqlite_log.py FILE.xz

It is run with the release that is installed. `test_sqlite_log.py` replays what it made.
"""

from __future__ import annotations

import lzma
import sys
import tempfile
from pathlib import Path
from typing import Any

import msgspec

from raft.formats import records
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica

NO_OP = b"sixteen bytes..." + (1_800_000_000_000_000).to_bytes(8, "little")
"""With a date, which earlier releases take for a part of the seed."""

# No outcome has a text that differs between versions of SQLite.
STATEMENTS = """
CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, a, made DEFAULT CURRENT_TIMESTAMP)
CREATE TABLE IF NOT EXISTS u (a, made DEFAULT (datetime('now')))
CREATE TABLE IF NOT EXISTS v (a REFERENCES t DEFERRABLE INITIALLY DEFERRED)
INSERT INTO t (a) VALUES (1) RETURNING *
INSERT INTO u (a) VALUES (1) RETURNING *
INSERT INTO t (a, made) VALUES (raft_uuid(), raft_time()) RETURNING *, raft_random()
INSERT INTO t (a, made) VALUES ('deferred', 0)
INSERT OR ROLLBACK INTO t (id, made) VALUES (1, 0)
SELECT CURRENT_DATE, CURRENT_TIME
SELECT date(), strftime('%f', 'NOW'), date('buy now')
SELECT date('2024-02-28', 'localtime')
SELECT date(x'ff')
SELECT random()
BEGIN
SELECT id, a, made FROM t
CREATE TABLE IF NOT EXISTS temp.staging (a)
SELECT count(*) FROM staging
CREATE TABLE IF NOT EXISTS "Ä" (id INTEGER PRIMARY KEY)
INSERT OR REPLACE INTO "Ä" VALUES (9223372036854775807)
CREATE TABLE IF NOT EXISTS hiding (_rowid_)
INSERT INTO hiding VALUES (9223372036854775807)
CREATE TABLE IF NOT EXISTS refers (a REFERENCES _raft_other)
ALTER TABLE hiding ADD COLUMN b CHECK (b > 0)
PRAGMA user_version = 5
PRAGMA user_version
PRAGMA foreign_keys = OFF
PRAGMA synchronous = OFF
ANALYZE
SELECT CAST(x'ff' AS TEXT)
SELECT date(CAST(x'ff' AS TEXT))
SELECT ?
SELECT 1; SELECT 2
SELECT changes()
SELECT zeroblob(2000000)
WITH one AS (SELECT 1) UPDATE t SET a = 1 WHERE id IN one
""".strip().splitlines()

_NUMBERS = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 70)"
PRODUCTS = [
    f"CREATE TABLE refused AS {_NUMBERS} SELECT zeroblob(1000000) FROM n",
    f"CREATE TABLE IF NOT EXISTS small AS {_NUMBERS} SELECT raft_random() AS a FROM n",
    "INSERT INTO small SELECT raft_random() FROM small ORDER BY a LIMIT 2 RETURNING a",
    "SELECT max(a) FROM small",
]

FAMILY = [
    "CREATE TABLE IF NOT EXISTS parent (id INTEGER PRIMARY KEY)",
    "CREATE TABLE IF NOT EXISTS child (id REFERENCES parent ON DELETE CASCADE)",
    "INSERT INTO parent VALUES (NULL)",
    "INSERT INTO child SELECT id FROM parent",
]
REBUILD = [
    "CREATE TABLE fresh (id INTEGER PRIMARY KEY)",
    "INSERT INTO fresh SELECT * FROM parent",
    "DROP TABLE parent",
    "ALTER TABLE fresh RENAME TO parent",
    "SELECT * FROM child",
]
TRANSACTIONS = [
    ["SELECT 1", "SELECT * FROM nothing_here"],
    FAMILY,
    ["PRAGMA foreign_keys = OFF", *REBUILD],
    ["PRAGMA foreign_keys = OFF", "DELETE FROM parent"],
    REBUILD,
]


def main(path: str) -> None:
    entries: list[tuple[bytes, Any]] = []
    with tempfile.TemporaryDirectory() as directory:
        replica = Replica(SQLiteDatabase(directory))
        replica.open()

        def append(kind: int, payload: bytes) -> None:
            index = len(entries) + 1
            record = records.encode(index, 1, index * 1_250_000, kind, payload)
            entries.append((record, replica.apply(record, 0, index, index + 1).results[0]))

        append(records.Kind.NO_OP, NO_OP)
        for version in range(2, replica.versions.newest + 1):
            append(records.Kind.VERSION, records.encode_version(version))
            commands: list[Any] = [["execute", sql] for sql in STATEMENTS]
            commands += [["many", [[sql] for sql in each]] for each in TRANSACTIONS]
            commands.append(["refused", "by the leader"])
            commands += [["execute", sql] for sql in PRODUCTS if version >= 6]
            for command in commands:
                append(records.Kind.COMMAND, msgspec.msgpack.encode(command))
        made = {"entries": entries, "digest": replica.digest}
        replica.close()
    Path(path).write_bytes(lzma.compress(msgspec.msgpack.encode(made)))


if __name__ == "__main__":
    main(sys.argv[1])
