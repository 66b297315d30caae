"""A log of the coordination machine as a release applies it.

    python make_coordination_log.py FILE.xz [SEED [VERSION]]

It is run with the release that is installed. `test_coordination_log.py` replays what it made.
"""

from __future__ import annotations

import lzma
import random
import sys
from pathlib import Path
from typing import Any

import msgspec

from raft.coordination import CoordinationMachine
from raft.core.configuration import Configuration, Member
from raft.formats import records
from raft.replica import Replica

KEYS = ("a/1", "a/2", "a/b/ü", "b", "c")
VALUES = (1, 1.0, True, "text", None, b"b", [], [2, {"y": 1, "x": b"y"}], {1: 2}, [0] * 2000)
ODD = (None, -1, 0, 1.5, "", "q", [], {}, 2**64 - 1)
EPOCH = 1_800_000_000


class Log:
    """Applies entries, and keeps them with their outcomes."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.replica = Replica(CoordinationMachine())
        self.entries: list[tuple[bytes, Any]] = []
        self.time_us = 0
        self.leases = [1]
        self.places: list[list[Any]] = [[1, "one", bytes(8)]]
        self.deliveries = [[1, 1]]

    def append(self, payload: bytes, kind: int = records.Kind.COMMAND) -> Any:
        index = len(self.entries) + 1
        record = records.encode(index, 1, self.time_us, kind, payload)
        (outcome,) = self.replica.apply(record, 0, index, index + 1).results
        self.entries.append((record, outcome))
        return None if outcome[0] else msgspec.msgpack.decode(outcome[1])

    def write(self, *command: object) -> Any:
        return self.append(msgspec.msgpack.encode(command))

    def operation(self) -> list[Any]:
        pick = self.rng.choice
        options = pick([{}, None, {"ttl": 2}, {"lease": pick(self.leases[-3:])}])
        return pick(
            [
                ["set", pick(KEYS), pick(VALUES), options],
                ["set", pick(KEYS), pick(VALUES)],
                ["delete", pick(KEYS)],
                ["add", pick(KEYS), 1],
                ["put", "q", pick(VALUES), {"attempts": pick([1, 3]), "delay": pick([0, 0, 1])}],
                ["done", "q", *pick(self.deliveries[-3:])],
            ]
        )

    def condition(self) -> list[Any]:
        pick = self.rng.choice
        sign, near = pick(["==", "!=", "<", ">"]), len(self.entries) - self.rng.randrange(30)
        return pick(
            [
                *3 * [["value", pick(KEYS), sign, pick(VALUES)]],
                [pick(["revision", "created"]), pick(KEYS), sign, near],
                ["held", pick(["one", "rw"]), near],
                ["given", "q", *pick(self.deliveries[-3:])],
            ]
        )

    def command(self) -> list[Any]:
        pick, place = self.rng.choice, self.rng.randbytes(8)
        lease, delivery = pick(self.leases[-3:]), pick(self.deliveries[-3:])
        date = EPOCH + self.time_us / 1e6 + pick([0, 0, 0, -9, 2.5, 9000])
        limit = pick(["keys", "bytes", "places", "history", "history_bytes", "owned", "timers"])
        then = [self.operation() for _ in range(pick([1, 3]))]
        return pick(
            [
                *3 * [["lease", pick([2, 3, 8])], self.operation(), ["tick", date]],
                *2 * [["take", lease, "q", place, pick([1, 60])]],
                *2 * [["commit", [self.condition()], then, [self.operation()]]],
                ["acquire", lease, "one", place, 1, 1, {"value": pick(VALUES)}],
                ["acquire", lease, "rw", place, pick([1, 1, 3]), 3, {"wait": pick([True, False])}],
                ["acquire", lease, "gate", place, 1, 2, {"together": True}],
                [pick(["release", "leave"]), *pick(self.places[-5:])],
                ["tell", *pick(self.places[-5:]), pick(VALUES)],
                ["renew", self.leases[-3:]],
                [pick(["end", "revoke"]), lease],
                [pick(["retry", "drop"]), "q", delivery[0]],
                [pick(["back", "extend"]), "q", *delivery, 1],
                ["schedule", pick("st"), EPOCH, pick([None, 3]), self.operation()],
                pick([["unschedule", pick("st")], ["cron", "t", "* * * * *", "UTC", None, []]]),
                ["limits", {limit: pick([4, 300, 10**6, 10**6])}],
            ]
        )

    def random_commands(self, count: int) -> None:
        for _ in range(count):
            self.time_us += self.rng.choice([0, 10_000, 250_000])
            command = self.command()
            if self.rng.random() < 0.08:
                at = self.rng.randrange(len(command) + 1)
                command[at : at + 1] = [self.rng.choice(ODD)]
            result = self.write(*command)
            if result is not None and command[0] == "lease":
                self.leases.append(result)
            elif result is not None and command[0] in ("acquire", "take"):
                self.places.append(command[1:4])
                if result and command[0] == "take":
                    self.deliveries.append([result[0], result[2]])

    def large_steps(self) -> None:
        """Let single entries do more than later versions do at once."""
        self.write("limits", dict.fromkeys(("keys", "bytes", "places", "owned", "timers"), 10**7))
        lease = self.write("lease", 60)
        for number in range(2200):
            self.write("acquire", lease, "many", number.to_bytes(8), 1 if number else 9999, 9999)
        self.write("release", lease, "many", bytes(8))
        for number in range(300):
            self.write("schedule", str(number), 0, None, ["put", "r", [{"b": 1, "a": 2}] * 50])
        self.write("tick", EPOCH)
        self.write("put", "large", [{"b": 1, "a": 2}] * 30_000)
        self.write("take", lease, "large", bytes(8), 5)
        self.write("set", "large", [0] * 200_000)
        self.write("commit", [["value", "large", ">", [0]]] * 8, [["delete", "large"]])
        self.write("end", lease)

    def retries_and_moved_timers(self) -> None:
        """Use what version 4 has changed."""
        lease, item = self.write("lease", 60), self.write("put", "again", 1)
        for number, delay in enumerate((None, 30, 30)):
            token = self.write("take", lease, "again", number.to_bytes(8), 60)[2]
            self.write("back", "again", item, token, delay, f"error {number}")
            self.write("retry", "again", item)
        for hours in 3, 2, 3:
            self.write("schedule", "moved", EPOCH - 3600 * hours, 86_400, ["add", "runs", 1])
            for _ in range(3):
                self.write("tick", EPOCH)

    def recover(self) -> None:
        members = records.encode_configuration(Configuration((Member("a", "", "tcp:a:1"),)))
        note = records.RecoveryNote("new", "old", EPOCH, "", members)
        self.append(records.encode_recovery(note), records.Kind.RECOVERY)


def main(path: str, seed: str = "0", version: str = "1") -> None:
    log = Log(int(seed))
    if version != "1":
        log.append(records.encode_version(int(version)), records.Kind.VERSION)
    log.random_commands(1500)
    meta, chunks = log.replica.snapshot()
    snapshot = [meta.index, meta.time_us, b"".join(chunks)]
    log.random_commands(700)
    log.large_steps()
    if int(version) >= 4:
        log.retries_and_moved_timers()
    log.recover()
    log.random_commands(800)
    made = {
        "entries": log.entries,
        "snapshot": snapshot,
        "digest": log.replica.digest,
        "state": b"".join(log.replica.machine.snapshot()),
    }
    Path(path).write_bytes(lzma.compress(msgspec.msgpack.encode(made)))


if __name__ == "__main__":
    main(*sys.argv[1:])
