"""The `raft` command, the test tools, and the starts of programs."""

import json
import random
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

from benchmarks.timings import apps
from benchmarks.timings.calls import read_of, write_of
from benchmarks.timings.measuring import (
    APPS,
    Cluster,
    Milliseconds,
    chosen,
    once,
    records,
    row,
    scaled,
    show,
    timed,
)
from raft.testing import InProcessCluster, SimCluster, check_determinism

Steps = Iterator[tuple[str, Callable[[], object]]]
"""The name and the work of each step that is timed."""

IMPORTS = (
    "pass",
    "import twisted.internet.reactor",
    "from raft import RaftClient",
    "from raft.aio import AsyncClient",
    "from raft.blocking import BlockingClient",
    "from raft.objects import BlockingProxy, Durable",
    "from raft.testing import InProcessCluster",
)


def _commands(cluster: Cluster, *lines: str) -> Steps:
    return ((f"raft {each}", partial(cluster.raft, *each.split())) for each in lines)


def _of_database(cluster: Cluster, size: int) -> Steps:
    with (
        closing(sqlite3.connect(cluster.root / "in.db")) as plain,
        closing(sqlite3.connect(cluster.root / "again.db")) as again,
    ):
        plain.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, cents INT, share REAL)")
        rows = [(each, f"name {each}", each, each / 7) for each in range(size)]
        plain.executemany("INSERT INTO t VALUES (?, ?, ?, ?)", rows)
        plain.commit()
        dump = cluster.root / "in.sql"
        yield "baseline: iterdump", lambda: dump.write_text("\n".join(plain.iterdump()))
        yield "baseline: executescript", lambda: again.executescript(dump.read_text())
        yield from _commands(
            cluster,
            "sql load in.db --yes",
            "sql load in.sql --replace --yes",
            "sql dump out.sql",
            "sql dump --database out.db",
        )
        select = f"SELECT * FROM t LIMIT {size // 5}"
        yield "raft sql, a fifth of the rows", partial(cluster.raft, "sql", select)
        script = "".join(
            f"INSERT INTO t (name, cents) VALUES ('name {each}', {each});\n"
            for each in range(max(1, size // 5))
        )
        yield "raft sql -, a fifth as many INSERTs", partial(cluster.raft, "sql", "-", given=script)
        yield "baseline: those INSERTs", partial(plain.executescript, f"BEGIN;{script}COMMIT;")
        join = "CREATE TABLE u AS SELECT a.name, b.cents FROM t AS a JOIN t AS b USING (id)"
        yield "raft sql, CREATE TABLE ... AS a join", partial(cluster.raft, "sql", join)
        yield "baseline: that join", partial(plain.execute, join)


def _of_lines(cluster: Cluster, size: int, is_class: bool) -> Steps:
    rows = [
        {"key": at if is_class else f"k{at}", "value": it} for at, it in enumerate(records(size))
    ]
    file = cluster.root / "in.jsonl"
    yield "baseline: json.dumps", lambda: file.write_text("\n".join(map(json.dumps, rows)))
    yield "baseline: json.loads", lambda: list(map(json.loads, file.read_text().splitlines()))
    if is_class:
        yield from _commands(
            cluster, "data import rows in.jsonl", "data export rows out.jsonl", "data tables"
        )
    else:
        yield from _commands(cluster, "kv import in.jsonl", "kv export out.jsonl", "kv scan")


def _of_machine(cluster: Cluster, machine: str, size: int) -> Steps:
    if machine == "sqlite":
        yield from _of_database(cluster, size)
    else:
        yield from _of_lines(cluster, size, machine == "App")
    yield from _commands(cluster, "status", "backup saved")
    if machine == "App":
        yield from _commands(cluster, "data export rows again.jsonl --backup saved")
    yield from _commands(cluster, "restore saved --replace --yes")
    if machine != "sqlite":
        cluster.raft(*("data import rows" if machine == "App" else "kv import").split(), "in.jsonl")
    cluster.processes.destroy()
    yield from _commands(
        cluster,
        "replay -c node1.toml",
        "replay -c node1.toml --record recorded",
        "replay -c node1.toml --compare recorded",
        "log verify -c node1.toml",
    )
    yield "the start of the killed nodes", cluster.start


def _show_steps(
    machines: list[str], sizes: list[int], steps_of: Callable[[Cluster, str, int], Steps]
) -> None:
    for machine in machines:
        found: dict[str, list[Milliseconds]] = {}
        for size in sizes:
            with Cluster(machine) as cluster:
                for name, work in steps_of(cluster, machine, size):
                    with timed(cluster, found.setdefault(name, [])):
                        work()
        for name, each in found.items():
            show(f"{machine} {name}", sizes, each)


def bulk() -> None:
    _show_steps(chosen("kv", "coordination", "App", "sqlite"), scaled(5000, 50_000), _of_machine)


def _drawn(source: Any) -> list[object]:
    return ["set", f"k{source.randrange(10**6)}", source.randrange(100)]


def _writes(tool: Any, kind: type, count: int) -> None:
    with tool(kind) as cluster:
        if kind is apps.App:
            proxy = apps.Remote(cluster)
            for each in range(count):
                proxy.put(f"k{each}", [apps.Row("a", 1)])
            return
        client = None if tool is SimCluster else cluster.client()
        for each in range(count):
            command = ["set", f"k{each}", records(1)]
            cluster.write(command) if client is None else cluster.run(client.write(command))


def tools() -> None:
    def storm(steps: int) -> None:
        with SimCluster(apps.Hand, seed=1) as cluster:
            cluster.storm(steps, _drawn)

    def write_history(count: int) -> None:
        calls = (
            {"client": at % 5, "op": "get" if at % 2 else "put", "key": "k", "value": at}
            | {"output": at - 1, "call": 10 * at, "return": 10 * at + 25}
            for at in range(count)
        )
        (place.root / "history").write_text("\n".join(map(json.dumps, calls)))

    for kind in apps.Hand, apps.App:
        for tool in SimCluster, InProcessCluster:
            _writes(tool, kind, 1)
            row(
                f"{tool.__name__}({kind.__name__}), writes",
                None,
                (100, 1000),
                partial(_writes, tool, kind),
            )
        with InProcessCluster(kind) as cluster:
            row(f"InProcessCluster({kind.__name__}), idle seconds", None, (6, 60), cluster.advance)
    row("SimCluster.storm, steps", None, (300, 3000), storm)
    row(
        "check_determinism, commands",
        None,
        (300, 3000),
        partial(check_determinism, apps.Hand),
        lambda count: [_drawn(random) for _ in range(count)],
    )
    with Cluster("App") as place:
        row(
            "raft check, operations",
            None,
            (2000, 20_000),
            lambda _: place.raft("check", "history"),
            write_history,
        )
        once(
            "raft release describe", None, partial(place.raft, "release", "describe", f"{APPS}:App")
        )


def starts() -> None:
    for text in IMPORTS:
        once(
            f"python -c '{text}'",
            None,
            partial(subprocess.check_call, [sys.executable, "-c", text]),
            2,
        )
    with Cluster("kv") as cluster:
        show("the start of empty nodes", [1], [(0, cluster.cpu_seconds() * 1e3)])
        lines = "--help", "kv --help", "kv set a 1", "kv get a", "status", "members", "snapshot"
        for name, work in _commands(cluster, *lines):
            once(name, cluster, work, 2)


def _of_restarts(cluster: Cluster, machine: str, size: int) -> Steps:
    def write(keys: range) -> None:
        list(cluster.client.write_many(write_of(machine, f"k{each}", records(1)) for each in keys))

    def start() -> None:
        cluster.start()
        cluster.client.read(read_of(machine))

    write(range(size))
    yield "a snapshot, with its check", lambda: cluster.client.take_snapshot(cluster.leader.id)
    write(range(size, 2 * size))
    cluster.processes.destroy()
    yield "a start with the same code", start
    cluster.processes.destroy()
    # Python imports a module of this name, and any further module counts as changed code.
    (cluster.root / "sitecustomize.py").write_text("RELEASE = 2")
    yield "a start with changed code", start


def restarts() -> None:
    machines = chosen("Hand", "HandBesideThreads", "kv", "App")
    _show_steps(machines, scaled(4000, 40_000), _of_restarts)
