"""Hashes of a machine's state that do not depend on the order in which it was built.

Two nodes with one state may write different snapshots, so snapshots are not compared as they are.

A machine on disk other than SQLite has no hash, because its snapshots may hold the node's notes and
the layout of its files.

Format:

A state has named parts. The hash of a part is the sum, modulo 2**128, of the BLAKE2b hashes (16
bytes, big-endian) of its rows in MessagePack, with dicts in the order of their keys. The `method`
says what the parts and rows are:

    kv            `keys`: each [key, value]
    coordination  the head, each table and the history: the rows of the snapshot
    durable       each table of a `Durable` class: each [key, row], as they are stored
    sqlite        `sqlite_schema` and each table but `_raft_notes`: each row, after its rowid
    bytes         any other machine in memory. `content`: each [byte, count] of its snapshot.
                  `order`: the SHA-256 of the snapshot as the one row

A difference in `order` alone does not count.
"""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any, Final

import msgspec

from raft import add_ons
from raft.codec import PLAIN
from raft.interfaces import IStateMachine
from raft.machines.kv import KeyValueStore
from raft.machines.slices import unpacked
from raft.replica import Replica
from raft.replica.machine import Machine, is_built_in

BYTES: Final = "bytes"
CONTENT: Final = "content"
ORDER: Final = "order"

Rows = Iterator[tuple[str, Any]]


class StateHash(msgspec.Struct, frozen=True):
    """The hash of each part of a state, in hexadecimal digits."""

    method: str
    parts: dict[str, str]

    def differing(self, other: StateHash) -> list[str]:
        """Return the names of the parts that differ."""
        names = self.parts.keys() | other.parts.keys()
        return sorted(name for name in names if self.parts.get(name) != other.parts.get(name))


class NoHash(Exception):
    """A state machine's state cannot be hashed. The message gives the reason."""


def hash_state(replica: Replica) -> tuple[StateHash, int] | None:
    """Return the hash of the machine's state and about how many bytes were read for it.

    Returns None at the start of a log, while the state still depends on the code alone.

    Raises:
        NoHash: this state machine's state cannot be hashed.
    """
    if replica.versions.is_behind or (replica.schemas and not replica.schemas.active_schema):
        return None
    method, rows = _rows_of(replica)
    sums: defaultdict[str, int] = defaultdict(int)
    size_bytes = 0
    try:
        for part, row in rows:
            content = PLAIN.encode_canonical(row)
            sums[part] += int.from_bytes(hashlib.blake2b(content, digest_size=16).digest(), "big")
            # A row of the method `bytes` stands for as many bytes as it counts.
            size_bytes += row[1] if (method, part) == (BYTES, CONTENT) else len(content)
    except Exception as error:
        raise NoHash(
            f"reading the state after entry {replica.last_applied} raised {type(error).__name__}"
        ) from error
    parts = {name: f"{sums[name] % (1 << 128):032x}" for name in sorted(sums)}
    return StateHash(method, parts), size_bytes


def _rows_of(replica: Replica) -> tuple[str, Rows]:
    """Return the method that suits the state machine, and the rows that it gives."""
    machine = replica.machine
    # A subclass with its own `snapshot` may have more state, in another format.
    author = next((it for it in type(machine).__mro__ if "snapshot" in vars(it)), object)
    if author is KeyValueStore:
        return "kv", _kv_rows(machine)
    if replica.class_machine is not None:
        return "durable", add_ons.load(add_ons.STATE_ROWS["durable"])(machine)
    if is_built_in(author) and (name := vars(author).get("machine_name")) in add_ons.STATE_ROWS:
        return name, add_ons.load(add_ons.STATE_ROWS[name])(machine)
    if Machine(machine).on_disk is not None:
        raise NoHash("the snapshots of a machine on disk may differ for equal states")
    return BYTES, _byte_rows(machine)


def snapshot_chunks(machine: IStateMachine) -> Iterator[bytes]:
    """Yield the chunks of a snapshot, and close it."""
    chunks = machine.snapshot()
    try:
        yield from chunks
    finally:
        if (close := getattr(chunks, "close", None)) is not None:
            close()


def pairs(values: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
    """Group `values`, in which keys and rows alternate."""
    rest = iter(values)
    return zip(rest, rest, strict=True)


def _kv_rows(machine: IStateMachine) -> Rows:
    values = chain.from_iterable(unpacked(snapshot_chunks(machine)))
    for pair in islice(pairs(values), 1, None):
        yield "keys", pair


def _byte_rows(machine: IStateMachine) -> Rows:
    counts: Counter[int] = Counter()
    digest = hashlib.sha256()
    for chunk in snapshot_chunks(machine):
        counts.update(chunk)
        digest.update(chunk)
    yield from ((CONTENT, pair) for pair in counts.items())
    yield ORDER, digest.digest()
