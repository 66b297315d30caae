"""The entries of a stopped node's log, with their dates and the tables that they change."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from raft import add_ons
from raft.codec import PLAIN
from raft.errors import RaftError
from raft.formats.records import NO_OP_PAYLOAD, Kind, Record, decode_configuration
from raft.node.log.entries import entry_of
from raft.replica.machine import CommandContext
from raft.replica.snapshot_format import unwrap
from raft.storage.repair.inspection import StoppedLog


def described_entries(log: StoppedLog, start: int, end: int) -> Iterator[dict[str, Any]]:
    """Yield the entries [start, end). A date is None if no file has it."""
    no_op = b""
    # Damage elsewhere must not hide these entries.
    with suppress(RaftError):
        no_op = _no_op_before(log, start)
    for record in log.records(start, end):
        entry = entry_of(record, PLAIN)
        if record.kind == Kind.CONFIGURATION:
            entry["command"] = [each.id for each in decode_configuration(record.payload).members]
        no_op = record.payload if record.kind == Kind.NO_OP else no_op
        date = CommandContext(no_op, appended_us=record.time_us).date
        entry["date"] = f"{date:%Y-%m-%dT%H:%M:%SZ}" if len(no_op) >= NO_OP_PAYLOAD.size else None
        yield entry | {"tables": _tables(record)}


def _no_op_before(log: StoppedLog, index: int) -> bytes:
    """Return the payload of the last no-op before `index`, which relates times to dates."""

    def between(start: int, end: int) -> list[bytes]:
        return [each.payload for each in log.records(start, end) if each.kind == Kind.NO_OP]

    first, newest = log.summary.first_index, log.summary.snapshot_index
    snapshots = [each for each in log.snapshots.indexes() if first - 1 <= each <= newest]
    earlier = max((each for each in snapshots if each < index), default=0)
    if found := between(max(first, earlier + 1), index):
        return found[-1]
    nearest = earlier or min(snapshots, default=0)
    if not nearest or between(index, nearest + 1):
        return b""
    return unwrap(log.snapshots.open(nearest)[1], known=None).header.seed


def _tables(record: Record) -> Any:
    is_outcome = record.kind == Kind.OUTCOME
    return add_ons.load(add_ons.CHANGED_TABLES)(record.payload) if is_outcome else {}
