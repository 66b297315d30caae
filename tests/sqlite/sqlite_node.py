"""A replica over a SQLite database, fed with commands as a log holds them."""

from __future__ import annotations

from pathlib import Path

import msgspec

from raft.codec import PLAIN
from raft.errors import CommandError, from_wire
from raft.formats.records import (
    Kind,
    encode,
    encode_commands,
    encode_registration,
    session_id,
    session_payloads,
)
from raft.interfaces import Value
from raft.machines.sqlite import SQLiteDatabase
from raft.replica import Replica

TABLE = "CREATE TABLE t (id INTEGER PRIMARY KEY, x UNIQUE)"
NONCE = b"a client"
TIME_US = 1_700_000_000_000_000


class Node:
    """A replica over a database's directory, and the log so far."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.log: list[bytes] = []
        self.start()

    def start(self) -> None:
        self.machine = SQLiteDatabase(self.directory)
        self.replica = Replica(self.machine)
        self.replica.open()

    def restart(self) -> None:
        self.replica.close()
        self.start()

    def command(self, *commands: Value) -> list[Value]:
        start = self.replica.last_applied + 1
        payloads = [PLAIN.encode(command) for command in commands]
        return self.apply(encode_commands(start, 1, TIME_US, payloads), len(payloads))

    def send(self, session: bytes, sequence: int, command: Value) -> Value:
        (payload,) = session_payloads(session, sequence, 0, [PLAIN.encode(command)])
        record = encode(self.replica.last_applied + 1, 1, TIME_US, Kind.SESSION_COMMAND, payload)
        return self.apply(record, 1)[0]

    def register(self) -> bytes:
        index = self.replica.last_applied + 1
        self.apply(encode(index, 1, TIME_US, Kind.REGISTER, encode_registration(NONCE)), 1)
        return session_id(index, NONCE)

    def apply(self, records: bytes, count: int) -> list[Value]:
        start = self.replica.last_applied + 1
        applied = self.replica.apply(records, 0, start, start + count, float("inf"))
        self.log.append(records)
        return [outcome(*each) for each in applied.results]

    def execute(self, sql: str, *parameters: Value) -> Value:
        return self.command(["execute", sql, list(parameters)])[0]

    def query(self, sql: str, *parameters: Value) -> Value:
        return outcome(*self.replica.query(PLAIN.encode(["query", sql, list(parameters)])))

    def rows(self, sql: str = "SELECT * FROM t ORDER BY id") -> Value:
        return self.query(sql)["rows"]  # type: ignore[index,call-overload]


def outcome(code: str, content: bytes) -> Value:
    """Return the result, or the error as an exception."""
    value = msgspec.msgpack.decode(content)
    return from_wire(code, value) if code else value  # type: ignore[return-value]


def reason(error: Value) -> str:
    assert isinstance(error, CommandError), error
    return error.reason
