"""Measures the blocking and asyncio clients beside kazoo (ZooKeeper) and aetcd (etcd).

    python benchmarks/peers/python_clients.py [--rounds 15] [--seconds 0.4] [ROW ...]

Each system runs three nodes on loopback with its logs in DIR; txraft runs the coordination machine.
Every client talks to the leader. The workers of a process share one client, and each has one
operation outstanding. The systems take turns, and the figures are medians over the rounds.

ZooKeeper's reads are not linearizable, so reads are compared with etcd alone. aetcd's lock is not
etcd's own recipe, so locks are compared with kazoo alone. README.md says what to install.
"""

from __future__ import annotations

import argparse
import json
import statistics
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from attrs import frozen
from client_loads import (
    Aetcd,
    AsyncTxraft,
    BlockingTxraft,
    Kazoo,
    process_rate,
    task_rate,
    thread_rate,
    watch_rate,
)
from systems import CannotRun


@frozen
class Row:
    """One comparison: `measure(system, workers, seconds)` returns operations per second."""

    name: str
    measure: Callable[..., float]
    workers: int
    is_async: bool = False


ROWS = (
    Row("write", partial(thread_rate, "write"), 1),
    Row("write", partial(thread_rate, "write"), 32),
    Row("free-lock", partial(thread_rate, "free_lock"), 1),
    Row("free-lock", partial(thread_rate, "free_lock"), 32),
    Row("one-lock", partial(thread_rate, "one_lock"), 32),
    Row("one-lock-processes", partial(process_rate, "one_lock"), 8),
    Row("queue", partial(thread_rate, "queue"), 1),
    Row("queue", partial(thread_rate, "queue"), 8),
    Row("watch", watch_rate, 1),
    Row("watch", watch_rate, 32),
    Row("async-set", partial(task_rate, "set"), 1, True),
    Row("async-set", partial(task_rate, "set"), 256, True),
    Row("async-get", partial(task_rate, "get"), 1, True),
    Row("async-get", partial(task_rate, "get"), 256, True),
)


def main() -> None:
    """Start the clusters, measure and print."""
    names = sorted({row.name for row in ROWS})
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", help="some of " + " ".join(names))
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--seconds", type=float, default=0.4)
    parser.add_argument("--warm-up", type=float, default=10.0, help="for each row of ZooKeeper")
    parser.add_argument("--directory", help="where logs go; a temporary one by default")
    parser.add_argument("--alone", action="store_true", help="without the other systems")
    given = parser.parse_args()
    if unknown := set(given.rows) - set(names):
        parser.error(f"no row {', '.join(sorted(unknown))}; there are {', '.join(names)}")
    rows = [row for row in ROWS if not given.rows or row.name in given.rows]
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=given.directory)))
        ours = BlockingTxraft.start(stack, place)
        pairs: dict[bool, list[object]] = {False: [ours], True: [AsyncTxraft(ours.address)]}
        for is_async in set() if given.alone else {row.is_async for row in rows}:
            other = Aetcd if is_async else Kazoo
            try:
                pairs[is_async].append(other.start(stack, place))
            except CannotRun as error:
                print(f"without {other.name}: {error}", file=sys.stderr)
        # The JVM compiles only what has run for some time.
        for row in {row.name: row for row in rows if not row.is_async}.values():
            for other in pairs[False][1:]:
                row.measure(other, row.workers, given.warm_up)
        for row in rows:
            print(json.dumps(compare(row, pairs[row.is_async], given)), flush=True)


def compare(row: Row, systems: list, given: argparse.Namespace) -> dict[str, object]:
    """Measure each system once a round; return their median rates, and ours divided by theirs."""
    rounds = [
        [row.measure(system, row.workers, given.seconds) for system in systems]
        for _ in range(given.rounds)
    ]
    rates = [statistics.median(each) for each in zip(*rounds, strict=True)]
    found: dict[str, object] = {"row": row.name, "workers": row.workers}
    found |= {system.name: round(rate) for system, rate in zip(systems, rates, strict=True)}
    if len(systems) > 1:
        found["ratio"] = round(statistics.median(ours / theirs for ours, theirs in rounds), 2)
    return found


if __name__ == "__main__":
    main()
