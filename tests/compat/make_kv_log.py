"""A log of the key-value store as a release applies it.

    python make_kv_log.py FILE.xz [VERSION]

It is run with the release that is installed. `test_kv_log.py` replays what it made.
"""

from __future__ import annotations

import lzma
import random
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Raw

from raft.formats import records
from raft.machines.kv import KeyValueStore
from raft.replica import Replica

KEYS = ("a", "a/ü", "\U0001f600", "", b"a", b"\xff", b"")
NAN = float("nan")
LONG = 17_000
SMALL = [
    *(None, 1, 1.0, True, -0.0, 0, NAN, "text", b"b", [], {}, [1, [NAN]], [1.0], [1], ["x" * 999]),
    *({"a": 1, "b": [2]}, {"b": [2.0], "a": True}, {1: 2, (3,): None}),
    # Other encoders write a number in more bytes, a float in fewer, and a key twice.
    *map(Raw, (b"\xcd\0\1", b"\xca\x3f\x80\0\0", b"\xdc\0\1\1", b"\x82\1\2\xc3\3")),
]
WIDE = [
    *([[1]] * LONG, [[1.0]] * LONG, [*[[1]] * (LONG - 1), [2]], [*[[1]] * LONG, NAN]),
    *({"k": [0] * 2 * LONG, 1: "x" * LONG}, {True: "x" * LONG, "k": [False] * 2 * LONG}),
    *(dict.fromkeys(range(2 * LONG, LONG, -2)), dict.fromkeys(range(LONG + 2, 2 * LONG + 1, 2))),
    Raw(b"\xde" + LONG.to_bytes(2, "big") + b"\1\2" * (LONG - 1) + b"\xc3\3"),
    Raw(b"\xdc" + LONG.to_bytes(2, "big") + b"\x91\xd0\1" * LONG),
]
UNREADABLE = [[[[1]] * LONG, Raw(end)] for end in (b"\xa1\xff", b"\x81\x80\1", b"\x92\1", b"\1\1")]


def commands(rng: random.Random) -> Iterator[Any]:
    pick = rng.choice
    for _ in range(400):
        key, value = pick(KEYS), pick(SMALL)
        yield pick([["set", key, value], ["append", key, value], ["append", key, value]])
        yield pick([["cas", key, pick(SMALL), value]] * 9 + [["delete", key], ["set", 1, 2], []])
    for stored in WIDE:
        for expected in (*WIDE, {1: 3}):
            yield from (["set", "wide", stored], ["cas", "wide", expected, 1])
    for number, value in enumerate(WIDE + UNREADABLE):
        yield from (["set", f"w{number}", value], ["append", f"w{number}", 1])
        yield from (["append", "list", value], ["cas", f"c{number}", None, value], value)
        yield from (["delete", value], ["cas", value, 1, 2], [value, "k"], ["set", "k", 1, value])


def main(path: str, version: str = "1") -> None:
    replica, entries = Replica(KeyValueStore()), []
    log = [(1, msgspec.msgpack.encode(command)) for command in commands(random.Random(0))]
    if version != "1":
        log.insert(100, (records.Kind.VERSION, records.encode_version(int(version))))
        log.insert(101, (records.Kind.QUOTA, records.encode_quota(600_000)))
    for index, (kind, payload) in enumerate(log, 1):
        record = records.encode(index, 1, 0, kind, payload)
        entries.append((record, *replica.apply(record, 0, index, index + 1).results))
        if index == len(log) - 60:
            snapshot = [index, b"".join(replica.snapshot()[1])]
    keys = [*KEYS, "wide", "list", *(f"{kind}{n}" for kind in "wc" for n in range(len(WIDE)))]
    queries = [msgspec.msgpack.encode(each) for each in (["count"], *(["get", k] for k in keys))]
    made = {
        "entries": entries,
        "snapshot": snapshot,
        "digest": replica.digest,
        "answers": [(query, replica.query(query)) for query in queries],
    }
    Path(path).write_bytes(lzma.compress(msgspec.msgpack.encode(made)))


if __name__ == "__main__":
    main(*sys.argv[1:])
