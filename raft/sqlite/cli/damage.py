"""The checks of a database that `raft backup` and `raft log verify` make."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Final

from raft.cli.backup_files import scratch
from raft.sqlite.damage import DatabaseDamaged, check_backup, refuse_marked

PLAIN_BYTES: Final = 32 << 20
SECRET_BYTES: Final = 512 << 20
"""A database up to these sizes is checked in memory. An encrypted one should reach no disk."""

_SQLITE_MAGIC: Final = b"SQLite format 3\0"


def check_database(chunks: Iterator[bytes], is_secret: bool) -> None:
    """Check the database of a backup in memory if it is small, and otherwise in a file."""
    memory_bytes = SECRET_BYTES if is_secret else PLAIN_BYTES
    memory_bytes = memory_bytes if hasattr(sqlite3.Connection, "deserialize") else 0
    held = bytearray()
    for chunk in chunks:
        held += chunk
        if len(held) > max(memory_bytes, len(_SQLITE_MAGIC)):
            break
    # A subclass may have a format of its own. A page that a disk has lost repeats one byte.
    if not held.startswith(_SQLITE_MAGIC) and len(set(held[: len(_SQLITE_MAGIC)])) != 1:
        return
    if len(held) <= memory_bytes:
        check_backup(held)
        return
    with scratch() as directory:
        with (directory / "database").open("wb") as file:
            file.writelines(chain([held], chunks))
        check_backup(directory / "database")


def recorded_damage(directory: Path) -> str:
    """Return the damage that a node has recorded for the database in `directory`, or ""."""
    try:
        refuse_marked(directory)
    except DatabaseDamaged as error:
        return f"the database is damaged ({error.args[0]})"
    return ""
