"""Logs that restore a backup."""

from __future__ import annotations

import hashlib

import msgspec

from raft.codec import PLAIN
from raft.formats.backup_file import BackupMeta, encode_meta
from raft.formats.records import (
    Kind,
    encode,
)
from raft.machines.kv import KeyValueStore
from raft.replica import Replica
from raft.replica.restoration import End, GiveUp, Piece, encode_step

ID = b"sixteen bytes id"


def kv_backup(**values: int) -> tuple[bytes, bytes]:
    """Return meta and content of a backup of a store with these keys."""
    replica = Replica(KeyValueStore())
    for index, (key, value) in enumerate(values.items(), 1):
        replica.apply(encode(index, 1, 9_000_000, Kind.COMMAND, PLAIN.encode(["set", key, value])))
    meta, chunks = replica.snapshot()
    said = BackupMeta("other", meta.index, 1, meta.time_us, "kv", 1, "a", 5)
    return encode_meta(said), b"".join(chunks)


class Log:
    """A log of which some replicas apply everything."""

    def __init__(self, *machines: object) -> None:
        self.records: list[bytes] = []
        self.replicas = [Replica(machine) for machine in machines or (KeyValueStore(),)]
        for replica in self.replicas:
            replica.restorations.read = self.read

    def read(self, start: int, end: int, limit_bytes: int) -> tuple[int, bytes]:
        if start > len(self.records):
            raise KeyError(start)
        return start + 1, self.records[start - 1]

    def add(self, kind: int, payload: bytes, time_us: int = 1_000_000) -> tuple[str, object]:
        """Append an entry; return code and facts, or "" and result, the same on all."""
        index = len(self.records) + 1
        self.records.append(encode(index, 3, time_us, kind, payload))
        outcomes = [
            replica.apply(self.records[-1], 0, index, index + 1).results[0]
            for replica in self.replicas
        ]
        assert len(set(outcomes)) == 1
        assert len({replica.digest for replica in self.replicas}) == 1
        code, encoded = outcomes[0]
        return code, msgspec.msgpack.decode(encoded)

    def command(self, *command: object) -> tuple[str, object]:
        return self.add(Kind.COMMAND, PLAIN.encode(list(command)))

    def step(self, step: Piece | End | GiveUp) -> tuple[str, object]:
        return self.add(Kind.RESTORE, encode_step(step))

    def get(self, key: str) -> object:
        answers = {replica.query(PLAIN.encode(["get", key])) for replica in self.replicas}
        assert len(answers) == 1
        return PLAIN.decode(answers.pop()[1])


def end_of(meta: bytes, content: bytes, id: bytes = ID) -> End:
    return End(id, len(content), hashlib.sha256(meta + content).digest(), meta)
