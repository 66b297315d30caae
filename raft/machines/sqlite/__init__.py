"""The built-in machine for a replicated SQLite database; `machine` lists commands and queries."""

from raft.machines.sqlite.machine import QUERY_STEPS, SQLiteDatabase
from raft.machines.sqlite.statements import ROWS_BYTES, ROWS_LIMIT

__all__ = ["QUERY_STEPS", "ROWS_BYTES", "ROWS_LIMIT", "SQLiteDatabase"]
