"""The public import path of the built-in SQLite database."""

from raft.sqlite.machine import SQLiteDatabase

__all__ = ["SQLiteDatabase"]
