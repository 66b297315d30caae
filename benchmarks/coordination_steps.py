"""The longest steps of the coordination machine, with the worst input that the limits allow.

    python benchmarks/coordination_steps.py [CASE ...]

Each case runs in a process of its own, and prints the most processor time that one call of the
machine took, with the garbage collections that it started. The work of the codec is not in it.
"""

from __future__ import annotations

import gc
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from raft.coordination import CoordinationMachine
from raft.errors import CommandError
from raft.replica.machine import CommandContext
from raft.tap import settle_heap

MILLION = 1_000_000
DATE = 1_800_000_000
WIDE = [[]] * 262_000
"""The most objects that a value can have."""


class Timed:
    """A machine, and the longest time of each kind of call."""

    def __init__(self) -> None:
        self.machine, self.context = CoordinationMachine(), CommandContext(b"")
        self.machine.active_version = 2
        self.longest: dict[str, float] = {}

    def call(self, name: str, function: Callable[..., Any], *arguments: object) -> Any:
        begun = time.thread_time()
        try:
            return function(*arguments)
        finally:
            self.longest[name] = max(self.longest.get(name, 0), time.thread_time() - begun)

    def write(self, *command: Any) -> Any:
        self.context.index += 1
        with suppress(CommandError):
            return self.call(command[0], self.machine.apply, list(command), self.context)

    def read(self, *query: Any) -> Any:
        while not self.call("prepare", self.machine.prepare, list(query), True):
            pass
        self.call("awaits", self.machine.awaits, list(query))
        return self.call(f"{query[0]}?", self.machine.query, list(query))

    def lead(self, seconds: float = 0.0) -> None:
        self.context.time_us += int(seconds * MILLION)
        now = self.context.time
        while self.call("wants_tick", self.machine.wants_tick, now, DATE + now):
            self.write(*self.call("plan", self.machine.tick, DATE + now))

    def steps(self, name: str, steps: Iterator[Any]) -> list[Any]:
        return list(iter(lambda: self.call(name, next, steps, self), self))

    def copy(self) -> None:
        """Take a snapshot and restore it, and collect all garbage before and after."""
        self.call("collection", gc.collect)
        chunks = self.steps("snapshot", self.call("snapshot", self.machine.snapshot))
        self.steps("restore", self.machine.restoring(iter(chunks)))
        self.call("collection", gc.collect)

    def leases(self, count: int) -> list[int]:
        return [self.write("lease", 10, name(number)) for number in range(count)]


def name(number: int, size: int = 200) -> str:
    """Return names in no order, which differ only at their ends."""
    return f"{number * 7919 % 1_000_003:0{size}}"


def keys(timed: Timed) -> None:
    leases = timed.leases(250)
    for n in range(MILLION):
        timed.write("set", name(n), 1, {"lease": leases[n % 250], "ttl": 20 + n % 1000})
    timed.copy()
    timed.read("scan", "", 1)
    for n in range(4000):
        timed.write("delete", name(n))
        timed.write("set", name(n), 1)
    timed.write("end", leases[0])
    timed.read("scan", "", 10_000)
    view = timed.machine.snapshot()
    timed.lead(15)
    timed.read("scan", "", 10_000)
    timed.steps("snapshot", view)


def recovery(timed: Timed) -> None:
    leases = timed.leases(20_000)
    for n in range(MILLION):
        timed.write("set", name(n, 8), 1, {"lease": leases[n % 20_000]})
    timed.write("renew", leases[:1000])
    timed.read("leases", 10_000)
    timed.call("collection", gc.collect)
    timed.call("revived", timed.machine.revived, timed.context)
    timed.lead()


def values(timed: Timed) -> None:
    lease, rows = timed.write("lease", 10), range(128)
    for value in (WIDE, "ü" * 130_000, [[]] * 100, bytes(262_000)):
        for n in rows:
            timed.write("set", str(n), value)
        for sign, other in [("==", None), ("==", [0] * 29_200), ("<", []), ("<", "")]:
            timed.write("commit", [["value", str(n), sign, other] for n in rows], [])
        timed.write("commit", [["revision", str(n), "==", 1] for n in rows], [])
        revision = timed.write("commit", [], [["set", str(n), value] for n in range(4)])[1][0]
        timed.read("changes", "", revision - 2, 10_000)
        timed.read("scan", "", 10_000)
        timed.read("get", "1")
    for n in range(6):
        place = n.to_bytes(8)
        timed.write("acquire", lease, "l", place, 1, 9, {"value": WIDE})
        timed.write("put", "q", WIDE, {"attempts": 1})
        timed.write("take", lease, "q", place, 1)
        timed.read("given", "q", place)
        timed.write("schedule", str(n), 0, 1, ["put", "r", WIDE[99:]])
    timed.write("set", "wide", WIDE)
    for n in range(1000):
        timed.write("schedule", name(n), 0, 1, ["add", "wide", 1])
    for n in range(1800):
        timed.write("set", name(n), bytes(262_000), {"lease": lease})
    timed.read("holders", "l")
    timed.copy()
    timed.lead(20)
    timed.read("failed", "q", 10_000)
    timed.read("timers", 10_000, "0~")


def history(timed: Timed) -> None:
    for n in range(100_000):
        timed.write("commit", [], [["set", f"{(n * 16 + k) % 500_000:x}", 1] for k in range(16)])
    for watched in ("absent", "1/", ""):
        after = 0
        while after < timed.context.index and (watched or not after):
            after, _ = timed.read("changes", watched, after, 10_000)
    timed.copy()
    timed.write("limits", {"history": 1})
    (lease,) = timed.leases(1)
    for n in range(4000):
        timed.write("set", f"{n}" + "/" * 500, 1, {"lease": lease})
    timed.read("changes", "absent/", timed.context.index, 1)
    timed.write("end", lease)


def locks(timed: Timed) -> None:
    leases = timed.leases(25)
    for n in range(100_000):
        timed.write("acquire", leases[n % 25], name(n, 512), bytes(8), 1, 1)
    timed.read("locks", 10_000)
    timed.copy()
    timed.lead(20)
    leases = timed.leases(25)
    for n in range(100_000):
        timed.write("acquire", leases[n % 25], "readers", n.to_bytes(8), 1, MILLION)
    timed.copy()
    timed.read("holders", "readers")
    timed.read("locks", 10_000)
    timed.write("commit", [["held", "readers", 1]] * 128, [])
    timed.lead(20)


def grants(timed: Timed) -> None:
    writer, *leases = timed.leases(26)
    for lock in map(name, range(8)):
        timed.write("acquire", writer, lock, b"a writer", MILLION, MILLION)
        for n in range(10_000):
            timed.write("acquire", leases[n % 25], lock, n.to_bytes(8), 1, MILLION)
    for n in range(10_000):
        timed.write("acquire", leases[n % 25], name(9), n.to_bytes(8), 1, 10_000, {"together": 1})
    timed.write("end", writer)
    timed.lead()


def queues(timed: Timed) -> None:
    for n in range(MILLION):
        timed.write("put", name(n, 30), 1, {"delay": n % 2})
    timed.read("queues", 10_000)
    timed.copy()
    timed.lead(2)
    first, *leases = timed.leases(25)
    for n in range(4000):
        timed.write("take", first, name(n, 30), bytes(8), 60)
        for k, lease in enumerate(leases):
            timed.write("take", lease, name(n, 30), (k + 1).to_bytes(8), 60)
    timed.write("end", first)
    timed.lead(20)


def timers(timed: Timed) -> None:
    for n in range(110_000):
        timed.write("schedule", name(n, 512), n, None, ["delete", "k"])
        if n % 10_000 == 9999:
            timed.lead()
    for n in range(10_000):
        dates = ["0 0 */30 2 MON#5" if n < 20 else "* * * * *", "Europe/Berlin", None]
        if n % 2:
            timed.write("cron", name(n, 512), *dates, ["put", "q", 1])
        else:
            timed.write("schedule", name(n, 512), 0, 1, ["set", name(n), 1, {"ttl": 1}])
    timed.lead(100)
    timed.lead(100)
    timed.read("timers", 10_000)
    timed.copy()


def full(timed: Timed) -> None:
    """Reach the limits of keys, items, leases and places together."""
    leases = timed.leases(20_000)
    for n in range(MILLION):
        timed.write("set", name(n, 30), 1, {"lease": leases[n % 20_000], "ttl": 60})
        timed.write("put", name(n, 30), 1, {"delay": n % 2})
    for n in range(100_000):
        timed.write("acquire", leases[n % 20_000], name(n, 30), bytes(8), 1, 1)
    timed.read("scan", "", 1)
    timed.copy()


CASES = (keys, recovery, values, history, locks, grants, queues, timers, full)

if len(sys.argv) == 2:
    settle_heap()
    {case.__name__: case for case in CASES}[sys.argv[1]](measured := Timed())
    longest = sorted(measured.longest.items(), key=lambda pair: -pair[1])[:6]
    print(f"{sys.argv[1]}:", ", ".join(f"{call} {took * 1000:.0f} ms" for call, took in longest))
else:
    for each in sys.argv[1:] or [case.__name__ for case in CASES]:
        subprocess.run([sys.executable, __file__, each], check=True)
