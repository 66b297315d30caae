"""The commands and queries of the built-in state machines, by the shape of their data."""

import asyncio
import random
import sqlite3
from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import cache, partial
from itertools import count
from typing import Any

from benchmarks.timings.measuring import Cluster, in_reactor, once, records, row
from raft import RaftClient
from raft.aio import AsyncClient, AsyncCoordination
from raft.blocking import BlockingCoordination
from raft.coordination import Coordination

Statements = Callable[[int], list[list[Any]]]

_INSERT = "INSERT INTO t (name, cents) VALUES "
_COPY = "INSERT INTO t (name, cents) SELECT name, cents FROM t"
_JOIN = "INSERT INTO t (name, cents) SELECT a.name, b.cents FROM t AS a JOIN t AS b USING (id)"
_numbers = count()


def kv() -> None:
    def store_list(size: int) -> None:
        client.write(["set", "list", records(size)])

    def add_keys(size: int) -> None:
        list(client.write_many(["set", f"k{random.random()}", 1] for _ in range(size)))
        client.read(["scan", "k", 1])

    def set_and_scan(_: None) -> None:
        client.write(["set", f"k{random.random()}", 1])
        client.read(["scan", "k5", 10])

    with Cluster("kv") as cluster:
        client = cluster.client
        for command in ["append", "list", records(1)[0]], ["cas", "list", None, 1]:
            row(
                f"100 of {command[0]}, records in the value",
                cluster,
                (500, 5000),
                lambda _, commands=[command] * 100: list(client.write_many(commands)),
                store_list,
            )
        row("a new key and a scan of 10, keys", cluster, (9000, 81_000), set_and_scan, add_keys, 50)


def _of_rows(sql: str) -> Statements:
    return lambda size: [[f"{sql} id <= ?", [size]]]


def _tables(size: int) -> list[list[Any]]:
    columns = "id INTEGER PRIMARY KEY, a TEXT UNIQUE, t REFERENCES t, b DEFAULT CURRENT_TIMESTAMP"
    return [[f"CREATE TABLE s{next(_numbers)} ({columns})", []] for _ in range(size)]


WRITES: list[tuple[str, tuple[int, ...], Statements]] = [
    ("INSERTs", (1000, 10_000), lambda n: [[f"{_INSERT}(?, ?)", [f"n{i}", i]] for i in range(n)]),
    (
        "INSERTs with literals",
        (500, 5000),
        lambda n: [[f"{_INSERT}('n{i}', {i})", []] for i in range(n)],
    ),
    (
        "UPDATEs",
        (1000, 10_000),
        lambda n: [["UPDATE t SET cents = ? WHERE id = ?", [i, i]] for i in range(n)],
    ),
    (
        "rows of VALUES",
        (1000, 10_000),
        lambda n: [[_INSERT + ",".join(["(?, ?)"] * n), [1] * 2 * n]],
    ),
    (
        "datetime('now'), rows",
        (2000, 20_000),
        _of_rows("UPDATE t SET made = datetime('now') WHERE"),
    ),
    (
        "datetime(column, modifier), rows",
        (2000, 20_000),
        _of_rows("UPDATE t SET made = datetime(made, '-' || id || ' hours') WHERE"),
    ),
    (
        "date(made), rows",
        (2000, 20_000),
        _of_rows("DELETE FROM t WHERE date(made) < '2000-01-01' AND"),
    ),
    ("arithmetic, rows", (2000, 20_000), _of_rows("UPDATE t SET cents = cents + 1 WHERE")),
    ("INSERT ... SELECT of a table, rows", (1500, 15_000), _of_rows(f"{_COPY} WHERE")),
    ("INSERT ... SELECT of a join, rows", (1500, 15_000), _of_rows(f"{_JOIN} WHERE")),
    (
        "INSERT ... SELECTs of one row",
        (150, 1500),
        lambda n: [[f"{_JOIN} WHERE id = ?", [i]] for i in range(n)],
    ),
    ("CREATE TABLEs", (30, 300), _tables),
]
READS = {
    "SELECT, rows": "SELECT * FROM t LIMIT ? / 2",
    "GROUP BY date(made), rows": "SELECT date(made), sum(cents) FROM t WHERE id <= ? GROUP BY 1",
}


def sqlite() -> None:
    def write(statements: list[list[Any]]) -> None:
        cluster.client.write(["many", statements])

    def write_plain(statements: list[list[Any]]) -> None:
        plain.execute("BEGIN")
        for each in statements:
            plain.execute(*each).fetchall()
        plain.commit()

    with Cluster("sqlite") as cluster, closing(sqlite3.connect(cluster.root / "plain")) as plain:
        plain.executescript("PRAGMA journal_mode = WAL; PRAGMA foreign_keys = ON")
        for each in write, write_plain:
            each([["CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, cents INT, made TEXT)", []]])
        for name, sizes, statements in WRITES:
            row(name, cluster, sizes, write, statements)
            row(f"baseline: {name}", None, sizes, write_plain, statements)
        for name, sql in READS.items():
            row(
                name,
                cluster,
                (2000, 20_000),
                cluster.client.read,
                lambda size, sql=sql: ["query", sql, [size]],
            )
            row(
                f"baseline: {name}",
                None,
                (2000, 20_000),
                lambda size, sql=sql: plain.execute(sql, [size]).fetchall(),
            )


async def _enter(block: Any) -> None:
    async with block:
        pass


async def one_lock(recipes: AsyncCoordination, size: int) -> None:
    await asyncio.gather(*(_enter(recipes.lock("one")) for _ in range(size)))


async def own_locks(recipes: AsyncCoordination, size: int) -> None:
    await asyncio.gather(*(_enter(recipes.lock(f"l{each}")) for each in range(size)))


async def semaphore(recipes: AsyncCoordination, size: int) -> None:
    await asyncio.gather(*(_enter(recipes.semaphore("s", 10)) for _ in range(size)))


async def queue(recipes: AsyncCoordination, size: int) -> None:
    jobs = recipes.queue("q")
    await asyncio.gather(*(_enter(jobs.get()) for _ in range(size)), *map(jobs.put, range(size)))


async def watches(recipes: AsyncCoordination, size: int) -> None:
    revision, keys = await recipes.set("w", 0), [f"w{each}" for each in range(size)]
    waiting = asyncio.gather(*(anext(recipes.watch(each, after=revision)) for each in keys))
    await asyncio.sleep(0.5)
    for each in keys:
        await recipes.set(each, 1)
    await waiting


async def leases(recipes: AsyncCoordination, size: int) -> None:
    made = [recipes.lease(120) for _ in range(size)]
    await asyncio.gather(*(each.open() for each in made))
    await asyncio.gather(*(each.end() for each in made))


async def schedules(recipes: AsyncCoordination, size: int) -> None:
    monthly = partial(recipes.schedule, cron="0 3 1 * *", zone="Europe/Berlin")
    await asyncio.gather(*(monthly(f"t{each}", operation=["add", "n", 1]) for each in range(size)))


def _scans(cluster: Cluster) -> None:
    """Time a scan of one moment. Its baseline has a limit, so it reads only the pages."""

    def add_keys(size: int) -> str:
        list(cluster.client.write_many(["set", f"{size}/{each}", each] for each in range(size)))
        return f"{size}/"

    async def scan_on_loop(prefix: str) -> None:
        async with (
            AsyncClient(cluster.addresses, **cluster.options) as client,
            AsyncCoordination(client) as recipes,
        ):
            await recipes.scan(prefix)

    twisted = in_reactor(partial(RaftClient, cluster.addresses, **cluster.options))
    deferred, filled = in_reactor(partial(Coordination, twisted)), cache(add_keys)
    with BlockingCoordination(cluster.addresses, **cluster.options) as blocking:
        for label, scan in {
            "baseline: scan with a limit": partial(blocking.scan, limit=10**6),
            "blocking: scan": blocking.scan,
            "asyncio: scan": lambda prefix: asyncio.run(scan_on_loop(prefix)),
            "Deferred: scan": lambda prefix: in_reactor(partial(deferred.scan, prefix)),
        }.items():
            row(f"{label}, keys", cluster, (3000, 30_000), scan, filled, 2)
    in_reactor(twisted.close)


def coordination() -> None:
    async def run(work: Callable[[AsyncCoordination, int], Awaitable[None]], size: int) -> None:
        async with (
            AsyncClient(cluster.addresses, **cluster.options) as client,
            AsyncCoordination(client, lease_seconds=120) as recipes,
        ):
            await work(recipes, size)

    with Cluster("coordination") as cluster:
        asyncio.run(run(one_lock, 1))
        for work in one_lock, own_locks, semaphore, queue, watches, leases, schedules:
            row(f"asyncio: {work.__name__}", cluster, (60, 600), asyncio.run, partial(run, work))
        with BlockingCoordination(cluster.addresses, **cluster.options) as recipes:
            once(
                "blocking: lock and release",
                cluster,
                lambda: recipes.lock("b").acquire().release(),
                50,
            )
            once("blocking: set", cluster, partial(recipes.set, "b", 1), 50)
            once("blocking: get", cluster, partial(recipes.get, "b"), 50)
        once("raft lock", cluster, partial(cluster.raft, "lock", "x", "--", "true"))
        once("raft coordination timers", cluster, partial(cluster.raft, "coordination", "timers"))
        _scans(cluster)
