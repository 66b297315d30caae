"""Compares an order service as a `Durable` class and on PostgreSQL, called by eight processes.

    python benchmarks/peers/orders.py [--rounds 9] [--orders 100000] [ROW ...]

Both get the same calls in alternating turns. All answers and the final sums must agree. README.md
describes the workload, and says what to install.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from decimal import Decimal
from pathlib import Path
from typing import Any

from orders_class import CUSTOMERS, ITEMS, RemoteShop, UnknownItem
from orders_sql import SqlShop
from postgresql import PostgreSQL
from systems import HERE, CannotRun

from raft.blocking import BlockingClient, BlockingCoordination
from raft.testing.processes import ProcessCluster

CLIENTS, MIX_CALLS, JOBS, BACKLOG = 8, 60, 30, 2000
"""The two in the middle are for each client, in one turn."""


class ClassShop:
    """One client of the class, with the methods of `SqlShop`."""

    def __init__(self, stack: ExitStack, addresses: list[str]) -> None:
        self.shop = RemoteShop(stack.enter_context(BlockingClient(addresses, timeout_seconds=60)))
        coordination = BlockingCoordination(addresses, timeout_seconds=60, lease_seconds=120)
        self.queue = stack.enter_context(coordination).queue("mail")
        self.report, self.sums = self.shop.report, self.shop.sums
        self.mark_mailed = self.shop.mark_mailed
        self.awaited_count = 0

    def fill(self, orders: int) -> None:
        self.shop.open(orders)
        for start in range(0, orders, 500):
            self.shop.load(start, min(start + 500, orders))

    def call(self, name: str, **given: object) -> object:
        with suppress(UnknownItem):
            found = getattr(self.shop, name)(**given)
            return (
                [(it.item, it.quantity, it.amount) for it in found] if name == "status" else found
            )
        return None

    def job(self, number: int) -> None:
        self.shop.put_jobs("mail", number, number + 1)
        with self.queue.get() as job:
            self.shop.using(finishing=job).mark_mailed(job.value)

    def put_backlog(self, start: int, end: int) -> None:
        self.awaited_count = self.shop.mailed_count() + end - start
        self.shop.put_jobs("backlog", start, end)

    def drain(self) -> None:
        """Wait for the process of `raft worker`, if this client has put the backlog."""
        while self.awaited_count and self.shop.mailed_count() < self.awaited_count:
            time.sleep(0.01)


class Turn:
    """What one client does in one turn. It may set `seconds`, or else the whole turn counts."""

    def __init__(self, shop: ClassShop | SqlShop, client: int, number: int, event: Any) -> None:
        self.shop, self.client, self.event = shop, client, event
        self.id = number * CLIENTS + client
        self.seconds = 0.0

    def mix(self) -> object:
        rng, answers, buyer = random.Random(self.id), [], self.client
        for name in rng.choices(["new_order", "pay", "status"], [45, 43, 12], k=MIX_CALLS):
            given: dict[str, object] = {}
            if name != "status":
                buyer = rng.randrange(self.client, CUSTOMERS, CLIENTS)
            if name == "new_order":
                items = sorted(rng.sample(range(ITEMS), rng.randint(5, 15)))
                items[-1] += ITEMS * (rng.random() < 0.01)
                given = {"items": items, "counts": [rng.randint(1, 10) for _ in items]}
            elif name == "pay":
                given = {"amount": Decimal(rng.randint(100, 500_000)) / 100}
            answers.append(self.shop.call(name, buyer=buyer, **given))
        return answers

    def jobs(self) -> None:
        for number in range(JOBS):
            self.shop.job(self.id * BACKLOG + number)

    def backlog(self) -> None:
        if not self.client:
            self.shop.put_backlog(self.id * BACKLOG, (self.id + 1) * BACKLOG)
            self.event.set()
        self.event.wait()
        began = time.monotonic()
        self.shop.drain()
        self.seconds = time.monotonic() - began

    def report(self) -> object:
        return None if self.client else self.shop.report()

    def during_report(self) -> None:
        """One client runs reports for a second. Every 10 ms, one reads and another writes."""
        if not self.client:
            end = time.monotonic() + 1
            while time.monotonic() < end:
                self.shop.report()
            self.event.set()
        while self.client in (1, 2) and not self.event.wait(0.01):
            began = time.monotonic()
            if self.client == 1:
                self.shop.call("status", buyer=1)
            else:
                self.shop.mark_mailed(0)
            self.seconds = max(self.seconds, time.monotonic() - began)


ROWS = {
    "transactions": (Turn.mix, CLIENTS * MIX_CALLS),
    "functions": (Turn.mix, CLIENTS * MIX_CALLS),
    "jobs": (Turn.jobs, CLIENTS * JOBS),
    "backlog": (Turn.backlog, BACKLOG),
    "report": (Turn.report, 0),
    "during-report": (Turn.during_report, 0),
}
"""The work of each row, and its number of calls, or 0 if its figure is a duration."""


def serve(client: int, addresses: list[str], database: PostgreSQL, pipe: Any, event: Any) -> None:
    with ExitStack() as stack:
        ours, connection = ClassShop(stack, addresses), stack.enter_context(database.connect())()
        for row, is_ours, number in iter(pipe.recv, None):
            shop = ours if is_ours else SqlShop(connection, row == "functions")
            turn = Turn(shop, client, number, event)
            pipe.send((ROWS[row][0](turn), turn.seconds))


class Clients:
    """The processes that call both systems."""

    def __init__(self, stack: ExitStack, addresses: list[str], database: PostgreSQL) -> None:
        spawn = multiprocessing.get_context("spawn")
        self.pipes, self.event, self.number = [], spawn.Event(), 0
        for client in range(CLIENTS):
            near, far = spawn.Pipe()
            process = spawn.Process(
                target=serve, args=(client, addresses, database, far, self.event)
            )
            process.start()
            stack.callback(process.kill)
            self.pipes.append(near)
            far.close()

    def turn(self, row: str, is_ours: bool) -> tuple[object, float]:
        self.event.clear()
        began = time.monotonic()
        for pipe in self.pipes:
            pipe.send((row, is_ours, self.number))
        answers, seconds = zip(*[pipe.recv() for pipe in self.pipes], strict=True)
        return answers, max(seconds) or time.monotonic() - began

    def compare(self, row: str, rounds: int) -> str:
        pairs, calls = [], ROWS[row][1]
        for _ in range(rounds + 1):
            self.number += 1
            (answers, ours), (expected, theirs) = self.turn(row, True), self.turn(row, False)
            assert answers == expected, f"the answers of {row} differ"
            pairs.append((ours, theirs, theirs / ours))
        # The first pair opens sessions and prepares statements.
        *seconds, ratio = map(statistics.median, zip(*pairs[1:], strict=True))
        shown = [f"{calls / it:,.0f}/s" if calls else f"{it * 1000:,.1f} ms" for it in seconds]
        return f"{row:14} txraft {shown[0]:>9}, PostgreSQL {shown[1]:>9}, ratio {ratio:.3f}"


def start_txraft(stack: ExitStack, place: Path) -> list[str]:
    os.environ["PYTHONPATH"] = str(HERE)
    cluster = ProcessCluster(place / "txraft", machine="orders_class:Shop")
    stack.callback(cluster.destroy)
    cluster.start_processes()
    program = [sys.executable, "-c", "from raft.cli.main import main; main()"]
    words = ["worker", "orders_class:worker", *(f"--endpoint={it}" for it in cluster.addresses)]
    worker = stack.enter_context(subprocess.Popen([*program, *words], stderr=subprocess.DEVNULL))
    stack.callback(worker.kill)
    return cluster.addresses


def main() -> None:
    """Start both systems, and print a line for each row. Above 1, txraft is better."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", help="some of " + " ".join(ROWS))
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--orders", type=int, default=100_000)
    given = parser.parse_args()
    if unknown := set(given.rows) - set(ROWS):
        parser.error(f"no row {', '.join(sorted(unknown))}")
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        try:
            database = PostgreSQL.start(stack, place)
        except CannotRun as error:
            sys.exit(f"this needs PostgreSQL: {error}")
        addresses = start_txraft(stack, place)
        shops = ClassShop(stack, addresses), SqlShop(stack.enter_context(database.connect())())
        for each in shops:
            each.fill(given.orders)
            each.mark_mailed(0)
        clients = Clients(stack, addresses, database)
        for row in given.rows or ROWS:
            print(clients.compare(row, given.rounds), flush=True)
        assert shops[0].sums() == shops[1].sums(), "the final sums differ"


if __name__ == "__main__":
    main()
