"""The changes of the stored fields that come with a migration."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raft.errors import CommandError
from raft.objects.durable import keys
from raft.objects.durable.served import Served
from raft.objects.durable.store import TYPES, Write
from raft.objects.durable.values import unpack
from raft.objects.table import MISSING

Former = dict[str, Iterator[tuple[Any, Any]]]
"""The keys and plain rows of each field whose type has changed, until the migration takes them."""


def begin(served: Served) -> tuple[list[Write], Former]:
    """Empty each field that does not fit the stored data, and record this code's types."""
    fork, found = served.unit.store, Former()
    writes, unfit = served.evolution.record(fork), [it for it in served.fields if it.problem]
    served.evolution.compare(fork[TYPES].get(b""), unfit)
    for field in unfit:
        table = fork[field.table]
        pairs = table.forwards(MISSING) if field.is_table else [(field.key, table.get(field.key))]
        if rows := [each for each in pairs if each[1] is not MISSING]:
            found[field.name] = _plain(rows, field.is_table)
        writes += [(field.table, key, None) for key, _ in rows] + field.initial
    fork.put(writes)
    return writes + served.evolution.record(fork), found


def _plain(rows: list[tuple[bytes, bytes]], is_table: bool) -> Iterator[tuple[Any, Any]]:
    return ((keys.decode(key) if is_table else None, unpack(row)) for key, row in rows)


def former(found: Former, name: str) -> Iterator[tuple[Any, Any]]:
    """See `Durable.former`."""
    return found.pop(name, iter(()))


def end(found: Former) -> list[Write]:
    """Raise `CommandError` if the migration has not converted a field; return the last writes."""
    for name in found:
        raise CommandError("stored-types", f"it must convert self.former({name!r})")
    return []
