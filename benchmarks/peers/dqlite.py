"""Measures the SQLite machine beside dqlite, each from Python threads, in short alternating turns.

    python benchmarks/peers/dqlite.py [--rounds 15] [--seconds 0.4] [--directory DIR]

Threads share one `BlockingClient`. With dqlite, each has its own connection to the leader, and
retries while another one is writing. README.md says what to install.
"""

from __future__ import annotations

import argparse
import json
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from client_loads import repeat
from systems import HOST, START_SECONDS, free_ports, started

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster

Statements = list[tuple[str, list[Any]]]
Run = Callable[[int, Statements], object]
"""Runs statements as one transaction, for the thread with the given number."""

THREADS = 32
ADD = "UPDATE account SET balance = balance + ? WHERE id = ?"
ROWS: dict[str, Callable[[int], Statements]] = {
    "insert": lambda _: [("INSERT INTO account (owner) VALUES (?)", ["v" * 64])],
    "two updates": lambda thread: [(ADD, [-1, thread + 1]), (ADD, [1, thread + 1 + THREADS])],
    "select one row": lambda thread: [("SELECT * FROM account WHERE id = ?", [thread + 1])],
}


def start_txraft(stack: ExitStack, place: Path) -> Run:
    """Start three nodes with the SQLite machine."""
    cluster = ProcessCluster(place / "txraft", machine="sqlite")
    stack.callback(cluster.destroy)
    cluster.start_processes()
    client = stack.enter_context(BlockingClient(cluster.addresses, timeout_seconds=START_SECONDS))

    def run(_: int, statements: Statements) -> object:
        if len(statements) > 1:
            return client.write(["many", statements])
        if statements[0][0].startswith("SELECT"):
            return client.read(["query", *statements[0]])
        return client.write(["execute", *statements[0]])

    return run


def start_dqlite(stack: ExitStack, place: Path) -> Run:
    """Start three dqlite nodes; the first one is the leader."""
    import dqlitedbapi

    addresses = [f"{HOST}:{port}" for port in free_ports(6)]
    for number in range(3):
        command = ["dqlite-demo", "--db", addresses[number], "--api", addresses[3 + number]]
        command += ["--dir", str(place / "dqlite"), *(["--join", addresses[0]] if number else [])]
        stack.enter_context(started(command, place))
        time.sleep(2)
    # The nodes become voters only some seconds after the third has joined.
    time.sleep(5)
    connect = partial(dqlitedbapi.connect, addresses[0], check_same_thread=False)
    cursors = [stack.enter_context(closing(connect())).cursor() for _ in range(THREADS)]

    def run(thread: int, statements: Statements) -> object:
        if len(statements) > 1:
            statements = [("BEGIN IMMEDIATE", []), *statements, ("COMMIT", [])]
        cursor = cursors[thread]
        for statement in statements:
            while True:
                try:
                    cursor.execute(*statement)
                    break
                except dqlitedbapi.OperationalError as error:
                    if "locked" not in str(error):
                        raise
                    time.sleep(0.001)
        return cursor.fetchall() if cursor.description else None

    return run


def rate(run: Run, row: str, threads: int, seconds: float) -> float:
    """Return the transactions per second of threads that each have one in flight."""
    operations = [partial(run, thread, ROWS[row](thread)) for thread in range(threads)]
    with ThreadPoolExecutor(threads) as pool:
        began = time.monotonic()
        done = sum(pool.map(partial(repeat, until=began + seconds), operations))
        return done / (time.monotonic() - began)


def main() -> None:
    """Start both clusters, and print one JSON object for each row."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=0.4)
    parser.add_argument(
        "--threads", type=int, nargs="+", default=[1, THREADS], choices=[1, THREADS]
    )
    parser.add_argument("--directory", help="where logs go; a temporary one by default")
    given = parser.parse_args()
    if not (shutil.which("dqlite-demo") and find_spec("dqlitedbapi")):
        sys.exit("Install the package go-dqlite, and pip install dqlite-dbapi (CPython 3.13).")
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=given.directory)))
        systems = start_txraft(stack, place), start_dqlite(stack, place)
        columns = "id INTEGER PRIMARY KEY, owner TEXT, balance INTEGER DEFAULT 0"
        for run in systems:
            run(0, [(f"CREATE TABLE account ({columns})", [])])
            run(0, ROWS["insert"](0) * 2 * THREADS)
        for row in ROWS:
            for threads in given.threads:
                pairs = [
                    [rate(run, row, threads, given.seconds) for run in systems]
                    for _ in range(given.rounds)
                ]
                ours, theirs = (round(statistics.median(each)) for each in zip(*pairs, strict=True))
                ratio = round(statistics.median(mine / its for mine, its in pairs), 2)
                found = {"row": row, "threads": threads, "txraft": ours, "dqlite": theirs}
                print(json.dumps({**found, "ratio": ratio}), flush=True)


if __name__ == "__main__":
    main()
