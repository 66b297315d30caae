"""Random commands on two replicas. One lags, and is replaced by snapshots of the other."""

from __future__ import annotations

import random
from collections import deque
from contextlib import suppress
from typing import Any

from raft.coordination import GONE
from raft.coordination.machine.checks import decode, encode
from raft.errors import CommandError
from raft.replica.machine import CommandContext
from tests.coordination.audit import Audit, rows_of

KEYS = ("a/1", "a/2", "a/b/ü", "b", "c")
LIMITED = ("keys", "places", "items", "leases", "history", "history", "owned", "waiting", "timers")


def drawn(rng: random.Random, rows: Any, date: float) -> list[Any]:
    """Return a command that is likely to mean something in this state."""
    pick, place = rng.choice, rng.randbytes(8)
    lease = pick(sorted(rows.leases) or [1])
    item = pick(sorted(rows.items) or [1])
    token = getattr(rows.items.get(item), "token", 1) - (rng.random() < 0.2)

    def operation() -> list[Any]:
        options = pick([{}, {"ttl": 2}, {"lease": lease}, {"lease": lease}])
        return pick(
            [
                *2 * [["set", pick(KEYS), pick([1, "text", None, [2, {"x": b"y"}]]), options]],
                ["delete", pick(KEYS)],
                ["add", pick(KEYS), 1],
                ["put", "q", 7, {"attempts": 2, "delay": pick([0, 0, 1])}],
                ["done", "q", item, token],
            ]
        )

    take = ["take", lease, "q", place, pick([1, 60]), *pick([[], [True]])]
    commands = [
        *2 * [["lease", pick([2, 3, 8])], operation(), ["acquire", lease, "one", place, 1, 1, {}]],
        *2 * [["tick", date + pick([0, 0, -9, 2.5])], take],
        ["acquire", lease, "rw", place, pick([1, 1, 3]), 3, {"wait": rng.random() < 0.9}],
        ["acquire", lease, "gate", place, 1, 2, {"together": True}],
        ["renew", sorted(rows.leases)[:3]],
        ["commit", [["created", pick(KEYS), ">", 0]], [operation() for _ in range(3)], []],
        pick([["end", lease], ["revoke", lease], ["retry", "q", item], ["drop", "q", item]]),
        [pick(["back", "extend"]), "q", item, token, 1],
        ["done", "q", item, token - (rng.random() < 0.3)],
        [
            "schedule",
            pick("st"),
            1000,
            pick([None, 3, 3]),
            pick([["add", "b", 1], ["put", "r", 0]]),
        ],
        ["cron", pick("tu"), "*/2 * * * * *", "Asia/Tokyo", pick([None, 1000]), ["add", "b", 1]],
        ["limits", {pick(LIMITED): pick([2, 6, 30, 30])}],
    ]
    for key, row in rng.sample(sorted(rows.places.items()), min(1, len(rows.places))):
        words = [row.lease, row.name, bytes.fromhex(key[:16])]
        commands += [["release", *words], ["tell", *words, "me"]]
    for key, row in sorted(rows.takers.items())[:1]:
        words = [row.lease, row.queue, bytes.fromhex(key[:16])]
        commands += [["leave", *words], ["take", *words, 1, True]]
    return pick(commands)


class Watcher:
    """Asks another replica each time, as a client may."""

    def __init__(self, audit: Audit) -> None:
        self.audit, self.after = audit, 0

    def ask(self, machine: Any, limit: int) -> None:
        query = ["changes", "a/", self.after, limit]
        try:
            machine.awaits(query)
            following, found = machine.query(query)
        except CommandError as error:
            self.audit.counts[error.reason] += 1
            self.after = int(error.detail)
            return
        received = [(at, [(*item, GONE)[:2] for item in items]) for at, items in found]
        name = "gap-told" if self.after < machine._state.head.cut else "watch-complete"
        self.audit.watched(name, "a/", (self.after, following), received)
        self.audit.expect("watch-any-replica", following >= self.after, following)
        self.after = following


def drill(audit: Audit, seed: int = 0, steps: int = 1500) -> None:
    rng, time_us, view = random.Random(seed), 0, None
    first, second, log = audit.machine(), audit.machine(), deque[Any]()
    first.active_version = second.active_version = first.version
    watchers = {Watcher(audit): 0.5, Watcher(audit): 0.05}

    def apply(machine: Any, payload: bytes, context: CommandContext) -> None:
        with suppress(CommandError):
            machine.apply(decode(payload), context)

    for index in range(1, steps):
        time_us += rng.choice([0, 10_000, 250_000])
        command = drawn(rng, audit.last or rows_of(first), 1000 + time_us / 1e6)
        if command[0] == "tick":
            command = first.tick(command[1])
        log.append((encode(command), CommandContext(b"", index, 1, time_us)))
        apply(first, *log[-1])
        if index % 50 == 0:
            view = first.snapshot()
            log.clear()
        elif view is not None and index % 50 == 15:
            list(second.restoring(view))
            view = None
        while view is None and log and rng.random() < 0.6:
            apply(second, *log.popleft())
        for watcher, share in watchers.items():
            if rng.random() < share:
                watcher.ask(rng.choice([first, second]), rng.choice([1, 100]))
        if audit.broken:
            return
