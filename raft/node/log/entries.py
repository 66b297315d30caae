"""Committed log entries as plain dictionaries, for tools that inspect the log."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Final

from raft.codec import DECODE_ERRORS, Codec
from raft.errors import BadCommand, NotAppended, NotFound
from raft.formats.records import (
    SESSION_HEADER_BYTES,
    Kind,
    Record,
    decode,
    decode_quota,
    decode_recovery,
    decode_schema,
    decode_skip,
    decode_version,
)
from raft.interfaces import IStorage, Recovered, Value

if TYPE_CHECKING:
    from raft.node.context import NodeContext
    from raft.node.log.node_log import NodeLog

KEYS: Final[Mapping[str, str]] = {
    "index": "The entry's index.",
    "term": "The term of the leader that appended it.",
    "time": "The cluster's time, in seconds.",
    "kind": "The kind of entry, such as `command`, `session_command` or `configuration`.",
    "size_bytes": "The size of its payload.",
    "command": "The command. The new version, schema or quota, if the entry sets one. "
    "The index of the skipped entry, if it skips one. Otherwise null.",
}
"""Each key of an entry, with its documentation."""

READ_BYTES: Final = 1 << 20

_COMMANDS = frozenset({Kind.COMMAND, Kind.SESSION_COMMAND})


def entry_at(context: NodeContext, log: NodeLog, codec: Codec, index: int) -> dict[str, object]:
    """Return the committed entry at `index`, as a dictionary with the keys in `KEYS`.

    Raises:
        NotFound: the entry has been compacted or is not committed.
        NotAppended: the node belongs to no cluster yet.
        BadCommand: `index` is not an integer, or the command cannot be decoded.
    """
    if not isinstance(index, int):
        raise BadCommand(f"index is {index!r}, but must be the integer index of a log entry")
    if not context.server.configuration.members:
        raise NotAppended(
            f"{context.id} is waiting to join a cluster, and has no log; ask a member"
        )
    last = context.server.commit_index
    if not 0 < index <= last:
        raise NotFound(f"entry {index} is not committed; the last committed entry is {last}")
    try:
        record = log.record(index)
    except KeyError:
        raise NotFound(f"entry {index} is compacted into a snapshot") from None
    return context.calls.run("decode", entry_of, record, codec)


def entry_of(record: Record, codec: Codec) -> dict[str, object]:
    """Return a record as a dictionary of `KEYS`, or raise `BadCommand` if it is undecodable."""
    command: Value = None
    if record.kind == Kind.RECOVERY:
        command = decode_recovery(record.payload).command
    elif record.kind == Kind.VERSION:
        command = decode_version(record.payload)
    elif record.kind == Kind.QUOTA:
        command = decode_quota(record.payload)
    elif record.kind == Kind.SCHEMA:
        command = decode_schema(record.payload)[1].decode("utf-8", "replace")
    elif record.kind == Kind.SKIP:
        command = decode_skip(record.payload)
    elif record.kind in _COMMANDS:
        begin = SESSION_HEADER_BYTES if record.kind == Kind.SESSION_COMMAND else 0
        try:
            command = codec.decode_long(record.payload[begin:])
        except (*DECODE_ERRORS, RecursionError) as error:
            raise BadCommand(f"the command of entry {record.index} cannot be decoded") from error
    return {
        "index": record.index,
        "term": record.term,
        "time": record.time_us / 1_000_000,
        "kind": Kind(record.kind).name.lower(),
        "size_bytes": len(record.payload),
        "command": command,
    }


def stored_records(storage: IStorage, recovered: Recovered, index: int) -> Iterator[Record]:
    """Yield the records from `index` on of a log that was just recovered, with blocking reads."""
    index = max(index, recovered.first_index)
    end = recovered.runs[-1].end if recovered.runs else index
    while index < end:
        index, records = storage.read(index, end, READ_BYTES)
        yield from decode(records)
