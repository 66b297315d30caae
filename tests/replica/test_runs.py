"""Applying a run of commands at once leaves what applying them one by one does."""

from __future__ import annotations

import random
from typing import Any

import pytest

from raft.codec import PLAIN
from raft.errors import InvariantViolated, StateMachineFailed
from raft.formats.records import (
    Kind,
    SessionLimits,
    encode,
    encode_quota,
    encode_registration,
    encode_version,
    session_id,
    session_payloads,
)
from raft.machines import pages
from raft.machines.kv import KeyValueStore
from raft.replica import Replica

NONCE = b"12345678"
EVERYTHING = 1 << 60
ODD = [
    *map(PLAIN.encode, (["set", b"k1", 1], ["set", 1, 1], ["set", "k1"], ["set", "k1", 1, 2], 5)),
    *map(PLAIN.encode, (["delete", "k1"], ["append", "k2", 1], ["cas", "k3", None, 1])),
    b"",
    b"\x93\xa3set\xa1\xff\x01",
    b"\x93\xa3set\xa2k1\xa1\xff",
    b"\x93\xa3set\xa2k1\xd4\x01\x00",
    b"\x93\xa3set\xa2k1\x01\x01",
    b"\x93\xa3set\xa2k1\x81\x80\x01",
    b"\xdc\x00\x03\xd9\x03set\xa2k1\xcd\x00\x01",
]


def drawn_log(rng: random.Random) -> list[bytes]:
    """Return records with repeated and missing numbers, small limits and a store that fills up."""
    limits = SessionLimits(results=rng.choice([3, 20, 1000]), results_bytes=rng.choice([9, 9999]))
    entries = [
        (0, Kind.REGISTER, encode_registration(NONCE, limits)),
        (0, Kind.VERSION, encode_version(2)),
        (0, Kind.QUOTA, encode_quota(rng.choice([2500, 1 << 20]))),
    ]
    sequence = low_mark = 1
    for batch in range(25):
        commands = [
            rng.choice(ODD)
            if rng.random() < 0.1
            else PLAIN.encode(["set", f"k{rng.randrange(20)}", "v" * rng.randrange(60)])
            for _ in range(rng.randrange(1, 30))
        ]
        kind = rng.choice([Kind.COMMAND, Kind.SESSION_COMMAND, Kind.SESSION_COMMAND])
        if kind == Kind.SESSION_COMMAND:
            sequence = max(1, sequence + rng.choice([0, 0, 0, -5, -40, 40]))
            low_mark = max(low_mark, sequence - rng.choice([0, 10, 999, 999]))
            commands = session_payloads(session_id(1, NONCE), sequence, low_mark, commands)
            sequence += len(commands)
            if rng.random() < 0.2:
                commands.insert(1, commands[0][:20])
        entries += [(batch // 2, kind, each) for each in commands]
    return [encode(index, 1, *entry) for index, entry in enumerate(entries, 1)]


def outcome_of(slices: list[bytes]) -> list[Any]:
    store, results, snapshots = KeyValueStore(), [], []
    replica = Replica(store)
    for records in slices:
        results += replica.apply(records, 0, 0, EVERYTHING).results
        if replica.last_applied == 150:
            snapshots.append(store.snapshot())
    snapshots.append(store.snapshot())
    state = [b"".join(each) for each in (*snapshots, replica.sessions.view())]
    return [results, state, store.used_bytes, replica.digest, replica.last_time_us]


@pytest.mark.parametrize("seed", range(40))
def test_where_runs_end_has_no_effect(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "PAGE_KEYS", 8)
    log = drawn_log(random.Random(seed))
    assert outcome_of([b"".join(log[:150]), b"".join(log[150:])]) == outcome_of(log)


def sets(count: int, kind: Kind) -> list[bytes]:
    commands = [PLAIN.encode(["set", f"k{at}", at]) for at in range(count)]
    if kind == Kind.SESSION_COMMAND:
        commands = session_payloads(session_id(1, NONCE), 1, 1, commands)
    opening = encode(1, 1, 0, Kind.REGISTER, encode_registration(NONCE))
    return [opening, *(encode(at, 1, 0, kind, each) for at, each in enumerate(commands, 2))]


@pytest.mark.parametrize("kind", [Kind.COMMAND, Kind.SESSION_COMMAND])
@pytest.mark.parametrize("fault", ["cut", "gap"])
def test_a_bad_record_within_a_run_is_never_applied(kind: Kind, fault: str) -> None:
    log, store = sets(13, kind), KeyValueStore()
    bad = log[-2][:-1] if fault == "cut" else log[-1]
    replica = Replica(store)
    with pytest.raises(InvariantViolated):
        replica.apply(b"".join(log[:-2]) + bad)
    assert (replica.last_applied, store.query(["count"])) == (12, 11)


@pytest.mark.parametrize(
    ("error", "failure"), [(MemoryError, StateMachineFailed), (KeyError, InvariantViolated)]
)
def test_an_exception_within_a_run_stops_the_node(
    error: type[Exception], failure: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> int:
        raise error

    monkeypatch.setattr(pages.Pages, "put_leading", fail)
    with pytest.raises(failure):
        Replica(KeyValueStore()).apply(b"".join(sets(9, Kind.COMMAND)))
