"""Tells the data of a former base class from that of a `Durable` class."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from raft.formats.records import SESSION_HEADER_BYTES, Kind, Record, decode_schema
from raft.interfaces import SnapshotMeta
from raft.objects.coordination import is_for_coordination
from raft.replica.restoration import restored_version

DURABLE_FORMAT: Final = 3


def is_former_schema(schema: bytes) -> bool:
    """Return whether a schema is that of a `Replicated` or `Coordinated` class."""
    return schema.startswith(b'{"commands":')


def is_former(snapshot: SnapshotMeta | None, records: Iterable[Record]) -> bool:
    """Return whether a start from this snapshot, or else from entry 1, needs the former engine."""
    if snapshot is not None:
        return snapshot.machine == "objects" and snapshot.machine_version < DURABLE_FORMAT
    # A cluster that began with a restore has commands, but may have no entry for its schema.
    format = DURABLE_FORMAT
    for record in records:
        format = format if (version := restored_version(record)) is None else version
        is_restored = format < DURABLE_FORMAT
        if record.kind == Kind.SCHEMA:
            replaced, schema = decode_schema(record.payload)
            return is_former_schema(schema) or (is_restored and bool(replaced))
        if record.kind in (Kind.OUTCOME, Kind.VERSION):
            return False
        if record.kind in (Kind.COMMAND, Kind.SESSION_COMMAND):
            start = SESSION_HEADER_BYTES if record.kind == Kind.SESSION_COMMAND else 0
            if not is_for_coordination(msgspec.msgpack.decode(record.payload[start:]), ()):
                return is_restored
    # A node converts any other backup when it applies the restore.
    return format < 2
