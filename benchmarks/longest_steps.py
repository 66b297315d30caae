"""The longest steps of three real nodes, with the worst input that each built-in machine allows.

    python benchmarks/longest_steps.py [--size 10] [--tls] [kv] [coordination] [sqlite]

Size 1 is 300,000 keys in kv, a tenth of each limit of the coordination machine, and a database of
100 MB. Commands have their largest legal size from size 1 on. Timings and limits are the defaults.

Each row has the worst figure of the three nodes. `turn` is the processor time of the reactor's
thread between two polls, and `collector` that of one garbage collection. `queued` is the longest
time in one turn for which that thread was runnable and had no processor: if it nears the election
timeout, other programs can cause an election.
"""

from __future__ import annotations

import argparse
import gc
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Raw
from twisted.internet import reactor, task
from twisted.internet.defer import Deferred, gatherResults

from raft.codec import COMMAND_LIMIT_BYTES
from raft.codec.scanning import header
from raft.errors import BadCommand, CommandError, CommandTooLarge, OutcomeUnknown, Timeout
from raft.machines.kv import LIST_BYTES, SCAN_LIMIT
from raft.testing.processes import ProcessCluster

TIMEOUT_SECONDS = 600.0
NOTED_SECONDS = 0.001
DAY = 86_400
REFUSALS = (CommandError, CommandTooLarge, BadCommand)

ITEMS = {
    "numbers": b"\xe0",
    "empty lists": b"\x90",
    "nested lists": b"\x91" * 24 + b"\1",
    "nested dicts": b"\x81\1" * 24 + b"\1",
}
"""A list of one of these has the most objects of its kind for its size."""


def run_node() -> None:
    """Run twistd, and note the processor time of each turn and each collection in a file."""
    from twisted.scripts.twistd import run

    notes = Path(sys.argv[-1]).with_suffix(".steps").open("a", buffering=1)
    path = "/proc/thread-self/schedstat"
    schedstat = os.open(path, os.O_RDONLY) if Path(path).exists() else None
    last = {"turn": None, "queued": None, "collector": None}

    def note(name: str, now: float, is_end: bool = True) -> None:
        before, last[name] = last[name], now
        if is_end and before is not None and now - before > NOTED_SECONDS:
            notes.write(f"{name} {now - before}\n")

    def poll(delay: float, original: Callable[[float], None] = reactor.doIteration) -> None:
        note("turn", time.thread_time())
        if schedstat is not None:
            note("queued", int(os.pread(schedstat, 99, 0).split()[1]) / 1e9)
        original(delay)

    def collecting(phase: str, _: object) -> None:
        note("collector", time.thread_time(), phase == "stop")

    reactor.doIteration = poll
    reactor.callWhenRunning(gc.callbacks.append, collecting)
    run()


class Run:
    """One cluster, and the calls that the rows are made of."""

    def __init__(self, cluster: ProcessCluster, size: float, is_tls: bool) -> None:
        self.cluster, self.size, self.elections = cluster, size, 0
        self.admin = cluster.client(timeout_seconds=TIMEOUT_SECONDS)
        # The commands of a writer are decoded once more, to find the role that they need.
        self._role = {"tls": cluster.credentials("writer")} if is_tls else {}
        self.client = cluster.client(timeout_seconds=TIMEOUT_SECONDS, **self._role)
        self.verbs: set[str] = set()
        self._offsets = dict.fromkeys(cluster.nodes, 0)

    def count(self, usual: int) -> int:
        return max(2, round(usual * self.size))

    def largest(self, legal: int) -> int:
        return max(2, round(legal * min(self.size, 1)))

    def shapes(self, size_bytes: int) -> dict[str, Any]:
        """Return values of nearly `size_bytes` that are each the worst in some way."""
        size = self.largest(size_bytes - 200)
        found: dict[str, Any] = {"text": "ü" * (size // 2)}
        for shape, item in ITEMS.items():
            found[shape] = Raw(header(size // len(item)) + item * (size // len(item)))
        keys = (f"{number * 7919 % 1_000_003:05x}" for number in range(size // 7))
        return found | {"keys": Raw(msgspec.msgpack.encode(dict.fromkeys(keys)))}

    def write(self, *command: Any) -> Deferred[Any]:
        self.verbs.add(command[0])
        is_admin = command[0] in ("limits", "revoke", "tick")
        return (self.admin if is_admin else self.client).write(list(command))

    def read(self, *query: Any) -> Deferred[Any]:
        self.verbs.add(f"{query[0]}?")
        return self.client.read(list(query))

    async def write_all(self, commands: Iterable[Iterable[Any]], window: int = 1000) -> list[Any]:
        results, commands = [], iter(commands)
        while part := [self.write(*command) for command in islice(commands, window)]:
            results += await gatherResults(part, consumeErrors=True)
        return results

    async def refused(self, call: Deferred[Any]) -> None:
        """Wait for the refusal of input that is past a limit, if it has its full size."""
        with suppress(*REFUSALS):
            await call
            if self.size >= 1:
                raise AssertionError("input past a limit was not refused")

    async def until(self, is_done: Callable[[Any], object], *query: Any) -> None:
        async def ask() -> object:
            with suppress(CommandError):
                return is_done(await self.read(*query))

        await self.cluster.until(ask, TIMEOUT_SECONDS, f"the answer to {query} has not changed")

    @asynccontextmanager
    async def row(self, name: str) -> AsyncIterator[None]:
        before, begun = await self.cluster.wait_until_equal(0, TIMEOUT_SECONDS), time.monotonic()
        self._longest()
        yield
        after = await self.cluster.wait_until_equal(0, TIMEOUT_SECONDS)
        terms = [max(status["term"] for status in each.values()) for each in (before, after)]
        self.elections += terms[1] - terms[0]
        memory = max(status.get("most_resident_bytes", 0) for status in after.values()) >> 20
        figures = [f"{1000 * seconds:.0f}" for seconds in self._longest().values()]
        show(name, *figures, memory, terms[1] - terms[0], f"{time.monotonic() - begun:.1f}")

    def _longest(self) -> dict[str, float]:
        """Return the longest times that the nodes have noted since the last call."""
        longest = dict.fromkeys(("turn", "collector", "queued"), 0.0)
        for id, node in self.cluster.nodes.items():
            lines = node.config_path.with_suffix(".steps").read_text().split("\n")[:-1]
            for name, seconds in map(str.split, lines[self._offsets[id] :]):
                longest[name] = max(longest[name], float(seconds))
            self._offsets[id] = len(lines)
        return longest

    async def copy_state(self) -> None:
        """Take snapshots, replace the state by a backup, and restart a node."""
        cluster, path = self.cluster, str(self.cluster.directory / "backup")
        async with self.row("snapshot and backup"):
            await gatherResults([self.admin.take_snapshot(id) for id in cluster.nodes])
            await self.admin.backup(path, TIMEOUT_SECONDS)
        leader = await cluster.wait_for_leader()
        follower = next(id for id in cluster.nodes if id != leader)
        async with self.row("restore of the backup"):
            try:
                await self.admin.restore(path, TIMEOUT_SECONDS, replace=True)
            except (OutcomeUnknown, Timeout) as error:
                # A leader that loses its office cannot answer. The row counts that election.
                print("the restore has no answer:", error)
        Path(path).unlink()
        async with self.row("restart of a follower"):
            await cluster.restart(follower, TIMEOUT_SECONDS)


def show(*columns: object) -> None:
    print("{:<48}{:>8}{:>13}{:>10}{:>11}{:>10}{:>8}".format(*columns), flush=True)


def name(number: int, size: int = 20) -> str:
    """Return names in no order, which differ only at their ends."""
    return f"{number * 7919 % 100_000_007:0{size}}"


# The key-value store.


async def kv(run: Run) -> None:
    count, order = run.count(300_000), Raw(msgspec.msgpack.encode({"lines": [{"tags": ["a"]}] * 4}))
    async with run.row(f"set {count:,} nested values"):
        await run.write_all(("set", name(n), order) for n in range(count))
    async with run.row("scan and count"):
        await gatherResults([run.read("scan", "", SCAN_LIMIT, name(n)) for n in range(20)])
        await run.read("count")
    await kv_values(run)
    await run.copy_state()
    async with run.row("delete a third during a snapshot, scan"):
        taking = gatherResults([run.admin.take_snapshot(id) for id in run.cluster.nodes])
        await run.write_all(("delete", name(n)) for n in range(count // 3))
        await run.read("scan", "", SCAN_LIMIT)
        await taking


async def kv_values(run: Run) -> None:
    halves = run.shapes(COMMAND_LIMIT_BYTES // 2)
    for shape, value in run.shapes(COMMAND_LIMIT_BYTES).items():
        async with run.row(f"set, get, cas, append: {shape}"):
            await run.write("set", "value", value)
            await run.read("get", "value")
            await run.read("scan", "value", 1)
            assert not await run.write("cas", "value", halves[shape], halves[shape])
            assert await run.write("cas", "value", value, None)
            await run.write("append", "value", value)
            # Equal to the stored list, in other bytes.
            await run.write("append", "value", 1)
            await run.write("set", "value", [value, 1])
            assert await run.write("cas", "value", [value, 1.0], None)
    async with run.row("append up to the limit of a list, get"):
        item = run.shapes(LIST_BYTES // 8)["numbers"]
        await run.write_all([("append", "list", item)] * 8, 1)
        await run.refused(run.write("append", "list", item))
        await run.read("get", "list")
    async with run.row("keys of 4 MiB"):
        keys = ["k" * run.largest(COMMAND_LIMIT_BYTES - 99) + name(n) for n in range(20)]
        await run.write_all((("set", key, 1) for key in keys), 1)
        await run.read("scan", keys[0][:-20], SCAN_LIMIT)
        await run.write_all((("delete", key) for key in keys), 1)
    await bad_input(run, "delete", "get")


async def bad_input(run: Run, command: str, query: str) -> None:
    value = run.shapes(COMMAND_LIMIT_BYTES)["nested dicts"]
    async with run.row("refused: too large, too deep"):
        await run.refused(run.write(command, bytes(run.largest(COMMAND_LIMIT_BYTES))))
        await run.refused(run.write(command, [[[[[[[[value]]]]]]]]))
    async with run.row("refused: 4 MiB of dicts as a command's name"):
        await run.refused(run.write(command, value))
    async with run.row("refused: 4 MiB of dicts as a query's name"):
        await run.refused(run.read(query, value))


# The coordination machine.


async def coordination(run: Run) -> None:
    for part in (values, locks, timers, keys, queues):
        await part(run)
    await run.copy_state()
    async with run.row("the leases of before the backup end"):
        await run.until(lambda usage: not usage["used"]["leases"], "usage")


async def leases(run: Run, count: int) -> list[int]:
    return await run.write_all(("lease", DAY, name(n, 512)) for n in range(count))


async def values(run: Run) -> None:
    (lease,) = await leases(run, 1)
    others = run.shapes(COMMAND_LIMIT_BYTES // 130)
    for number, (shape, value) in enumerate(run.shapes(256 << 10).items()):
        place = number.to_bytes(8)
        async with run.row(f"values of 256 KiB: {shape}"):
            await run.write_all((("set", f"v/{n}", value) for n in range(16)), 16)
            _, (revision, *_) = await run.write("commit", [], [["set", k, value] for k in "abcd"])
            await run.read("changes", "", revision - 1, 10_000)
            await run.read("scan", "v/", 10_000)
            await run.read("get", "v/1")
            await run.write("commit", [["value", "a", "==", value]], [])
            await run.write("acquire", lease, "lock", place, 1, 9, {"value": value})
            await run.write("tell", lease, "lock", place, value)
            await run.read("holders", "lock")
            await run.write("put", "large", value, {"attempts": 1})
            item, _, token, *_ = await run.write("take", lease, "large", place, DAY)
            await run.read("given", "large", place)
            await run.write("back", "large", item, token)
            await run.read("failed", "large", 10_000)
        async with run.row(f"128 conditions of 4 MiB together: {shape}"):
            with suppress(CommandError):
                await run.write("commit", [["value", "a", "==", others[shape]]] * 128, [])
    await bad_input(run, "delete", "get")


async def locks(run: Run) -> None:
    writer, *owners = await leases(run, 26)
    waiting, many = run.largest(10_000), run.count(10_000) - 10
    async with run.row(f"{waiting:,} waiters are granted at once"):
        await run.write("acquire", writer, "shared", b"a writer", 10**6, 10**6)
        places = [(owners[n % 25], "shared", n.to_bytes(8)) for n in range(waiting)]
        await run.write_all(("acquire", *place, 1, 10**6) for place in places)
        await run.write("release", writer, "shared", b"a writer")
        await run.until(bool, "place", *places[-1][1:])
        await run.read("holders", "shared")
        await run.write("commit", [["held", "shared", 1]] * 128, [])
        await run.write_all(("end", owner) for owner in owners)
    async with run.row(f"a barrier of {waiting:,} opens"):
        owners = await leases(run, 25)
        places = [(owners[n % 25], "barrier", n.to_bytes(8)) for n in range(waiting)]
        await run.write_all(("acquire", *each, 1, waiting, {"together": True}) for each in places)
        await run.write_all(("revoke", owner, True) for owner in owners)
    async with run.row(f"{max(many, 0):,} locks; their leases end together"):
        owners = await leases(run, many // 3999 + 1)
        await run.write_all(
            ("acquire", owners[n // 3999], name(n, 512), bytes(8), 1, 1) for n in range(many)
        )
        await run.read("locks", 10_000)
        await run.write_all(("end", owner) for owner in owners)


async def timers(run: Run) -> None:
    count, due = run.count(1000), time.time() + run.largest(5)
    async with run.row(f"{count:,} timers fall due together"):
        await run.write_all(
            ("schedule", name(n, 512), due, None, ["add", "runs", 1]) for n in range(count)
        )
        await run.until(lambda found: found and found[0] == count, "get", "runs")
    async with run.row(f"{count:,} cron timers"):
        rare = ["0 0 */30 2 MON#5", "Europe/Berlin", None, ["put", "q", 1]]
        await run.write_all(("cron", name(n, 512), *rare) for n in range(min(count, 20)))
        yearly = ["0 0 1 1 *", *rare[1:]]
        await run.write_all(("cron", name(n, 512), *yearly) for n in range(20, count))
        await run.write("tick", time.time())
        await run.read("timers", 10_000)
        await run.write_all(("unschedule", name(n, 512)) for n in range(count))


async def keys(run: Run) -> None:
    count, owners = run.count(100_000) // 128 - 1, await leases(run, run.count(1990))
    async with run.row(f"{max(count, 1) * 128:,} keys of {len(owners):,} leases"):
        await run.write_all(
            (
                ("commit", [], [["set", name(128 * n + k), 1, options] for k in range(128)])
                for n in range(max(count, 1))
                for options in [{"lease": owners[n % len(owners)], "ttl": DAY}]
            ),
            20,
        )
        await run.write("renew", owners[:1000])
        await run.read("leases", 10_000)
    async with run.row("scan, and watch through the history"):
        await run.read("scan", "", 10_000)
        revision = await run.write("set", "runs", 0)
        await run.write("add", "runs", 1)
        await run.read("changes", "absent", revision - max(count, 1), 10_000)
        await run.write("delete", "runs")
        await run.write("limits", {"history": 1})
        await run.write("limits", {"history": 100_000})


async def queues(run: Run) -> None:
    count, (lease,) = max(run.count(100_000) // 128 - 1, 1), await leases(run, 1)
    async with run.row(f"{count * 128:,} queues"):
        await run.write_all(
            (
                ("commit", [], [["put", name(128 * n + k), 1, {"attempts": 1}] for k in range(128)])
                for n in range(count)
            ),
            20,
        )
        await run.read("queues", 10_000)
        await run.read("queue", name(0))
    async with run.row("a lease with 4,000 items ends"):
        taken = await run.write_all(
            ("take", lease, name(n), bytes(8), DAY) for n in range(max(run.largest(4000), 4))
        )
        (first, _, token, *_), second, third, *_ = taken
        await run.write("extend", name(0), first, token, DAY)
        await run.write("done", name(0), first, token)
        await run.write("leave", lease, name(3), bytes(8))
        await run.write("end", lease)
        await run.write("retry", name(1), second[0])
        await run.write("drop", name(2), third[0])


# SQLite.


async def sqlite(run: Run) -> None:
    rows, step = run.count(400_000), run.largest(100_000)
    await run.write("execute", "CREATE TABLE item (id INTEGER PRIMARY KEY, kind, body)")
    fill = (
        "WITH RECURSIVE n (x) AS (SELECT ? UNION ALL SELECT x + 1 FROM n LIMIT ?) INSERT INTO item "
        "SELECT x, x * 7919 % 100003, printf('%0230d', x) FROM n"
    )
    async with run.row(f"execute: insert {rows:,} rows"):
        await run.write_all((("execute", fill, [at, step]) for at in range(0, rows, step)), 1)
    async with run.row("execute: create an index"):
        await run.write("execute", "CREATE INDEX kinds ON item (kind)")
    async with run.row("execute: update every row"):
        await run.write("execute", "UPDATE item SET body = printf('%0230d', id + 1)")
    async with run.row("many: 4 MiB of statements"):
        await run.write("many", [["SELECT ?", [1]]] * run.largest(10_000))
        statements = [["DELETE FROM item WHERE 0", []]] * run.largest(150_000)
        with suppress(CommandError):
            await run.write("many", statements)
    async with run.row("query: group all rows, 10,000 rows, 1 MiB"):
        await run.read("query", "SELECT kind % 100, max(body) FROM item GROUP BY 1")
        await run.read("query", "SELECT id, kind FROM item LIMIT 10000")
        await run.read("query", "SELECT ?", [bytes(1_000_000)])
    async with run.row("check_schema"):
        await run.read("check_schema", [f"CREATE TABLE t{n} (a)" for n in range(run.largest(1000))])
    async with run.row("refused: too many rows, too many steps"):
        await run.refused(run.read("query", "SELECT * FROM item"))
        endless = "WITH RECURSIVE n (x) AS (SELECT 1 UNION ALL SELECT x FROM n LIMIT ?) "
        steps = [run.largest(10_000) ** 3 if run.size >= 1 else 1]
        await run.refused(run.write("execute", endless + "SELECT count(*) FROM n", steps))
    await bad_input(run, "execute", "query")
    await run.copy_state()


MACHINES = {"kv": kv, "coordination": coordination, "sqlite": sqlite}


async def measure(machine: str, size: float, is_tls: bool, directory: str | None) -> Run:
    with tempfile.TemporaryDirectory(dir=directory) as folder:
        cluster = ProcessCluster(folder, machine=machine, tls=is_tls)
        for node in cluster.nodes.values():
            node.program = [sys.executable, str(Path(__file__).resolve()), "--node"]
        run = Run(cluster, size, is_tls)
        try:
            await cluster.start()

            async def is_newest() -> bool:
                status = await run.admin.leader_status()
                return status["machine_version"] == status["machine_versions"][1]

            await cluster.until(is_newest, TIMEOUT_SECONDS, "the version has not switched")
            title = f"{machine}, size {size:g}{', TLS' if is_tls else ''}"
            show(title, "turn ms", "collector ms", "queued ms", "memory MiB", "elections", "took s")
            await MACHINES[machine](run)
            print("sent:", *sorted(run.verbs), end="\n\n")
        finally:
            await gatherResults([run.client.close(), run.admin.close()])
            cluster.destroy()
            await cluster.stop()
    return run


async def main(_: object, given: argparse.Namespace) -> None:
    # The answers that this process decodes have millions of lists, and no cycles.
    gc.set_threshold(10_000_000)
    runs = [
        await measure(machine, given.size, given.tls, given.directory)
        for machine in given.machines or MACHINES
    ]
    print("elections in all:", sum(run.elections for run in runs))


def machine_name(word: str) -> str:
    if word not in MACHINES:
        raise argparse.ArgumentTypeError(f"{word!r} is none of {', '.join(MACHINES)}")
    return word


if __name__ == "__main__":
    if sys.argv[1:2] == ["--node"]:
        del sys.argv[1]
        run_node()
    else:
        parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
        parser.add_argument("machines", nargs="*", type=machine_name, help="all by default")
        parser.add_argument("--size", type=float, default=1.0, help="from 0.001 to 10")
        parser.add_argument("--tls", action="store_true")
        parser.add_argument("--directory", help="for the nodes' data; 15 GB at size 10")
        task.react(main, [parser.parse_args()])
