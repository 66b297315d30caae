"""The built-in machine for a replicated SQLite database; `machine` lists commands and queries."""

from raft.sqlite.machine import SQLiteDatabase

__all__ = ["SQLiteDatabase"]
