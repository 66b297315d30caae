"""Schemas of an `ISchemaStateMachine` in the log: which entry takes effect, and who can replay it.

An entry names the fingerprint of the schema that it replaces, and takes effect only if that one is
in force. So a leader need not know which entries its predecessor has appended.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import sha256

from raft.errors import BadConfiguration, StateMachineFailed
from raft.formats.records import Kind, Record, decode_schema, encode_schema
from raft.interfaces import ISchemaStateMachine
from raft.replica.outcomes import where


def fingerprint(schema: bytes) -> str:
    """Return the short name of a schema; empty for none."""
    return sha256(schema).hexdigest()[:32] if schema else ""


def switch_payload(machine: ISchemaStateMachine) -> bytes:
    """Return the payload of the entry that brings the machine's own schema into force."""
    return encode_schema(fingerprint(machine.active_schema), machine.schema)


def switch(machine: ISchemaStateMachine | None, payload: bytes, index: int) -> None:
    """Apply a SCHEMA entry; raise `StateMachineFailed` if this node's code cannot."""
    replaced, schema = decode_schema(payload)
    if machine is None:
        raise StateMachineFailed(
            f"entry {index} is a schema, and this node's machine has none: check node.machine"
        )
    if replaced != fingerprint(machine.active_schema):
        return
    try:
        machine.check_schema(schema)
        machine.switch_schema(schema)
    except BadConfiguration as error:
        raise StateMachineFailed(f"entry {index}: {error}") from error
    except Exception as error:
        raise StateMachineFailed(
            f"the machine did not switch its schema at entry {index}: "
            f"{type(error).__name__}, {where(error)}"
        ) from error


def check_log(machine: ISchemaStateMachine, records: Iterable[Record]) -> None:
    """Raise `BadConfiguration` unless the machine's code can replay a whole stored log.

    Entries before the snapshot count too, because a new member may get them from this node.
    """
    is_blank = False
    for record in records:
        is_blank = is_blank or record.index == 1
        if record.kind == Kind.SCHEMA:
            replaced, schema = decode_schema(record.payload)
            if replaced or is_blank:
                _check(machine, schema, record.index)
            is_blank = False
        elif record.kind == Kind.RESTORE:
            is_blank = False
        elif is_blank and record.kind in (Kind.COMMAND, Kind.SESSION_COMMAND):
            raise BadConfiguration(
                f"entry {record.index} of the log is a command of another state machine; run that "
                "machine, or give this one a new data directory"
            )


def _check(machine: ISchemaStateMachine, schema: bytes, index: int) -> None:
    try:
        machine.check_schema(schema)
    except BadConfiguration as error:
        raise BadConfiguration(f"entry {index} of the log: {error}") from error
