"""Compares an order service as a `Durable` class and on PostgreSQL, called by eight processes.

    python benchmarks/peers/orders.py [--rounds 9] [--orders 100000] [--against CHECKOUT] [ROW ...]

Both get the same calls in alternating turns. All answers and the final sums must agree. README.md
describes the workload, and says what to install.
"""

from __future__ import annotations

import argparse
import multiprocessing
import statistics
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any

from checkouts import THIS_CHECKOUT, add_option, code_of, start_service
from orders_class import CUSTOMERS, RemoteShop, UnknownItem, mixed_calls
from orders_sql import SqlShop
from postgresql import PostgreSQL
from systems import CannotRun

from raft.blocking import BlockingClient, BlockingCoordination

CLIENTS, MIX_CALLS, JOBS, BACKLOG = 8, 60, 30, 2000
"""The two in the middle are for each client, in one turn."""


class ClassShop:
    """One client of the class, with the methods of `SqlShop`."""

    def __init__(self, stack: ExitStack, addresses: list[str]) -> None:
        self.shop = RemoteShop(stack.enter_context(BlockingClient(addresses, timeout_seconds=60)))
        coordination = BlockingCoordination(addresses, timeout_seconds=60, lease_seconds=120)
        self.queue = stack.enter_context(coordination).queue("mail")
        self.report, self.sums = self.shop.report, self.shop.sums
        self.report_columns = self.shop.report_columns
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
        calls = mixed_calls(self.id, range(self.client, CUSTOMERS, CLIENTS), MIX_CALLS)
        return [self.shop.call(name, **given) for name, given in calls]

    def alone(self) -> object:
        return None if self.client else self.mix()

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

    def report(self, form: str = "report") -> object:
        return None if self.client else getattr(self.shop, form)()

    def during_report(self, form: str = "report") -> None:
        """One client runs reports for a second. Every 10 ms, one reads and another writes."""
        if not self.client:
            end = time.monotonic() + 1
            while time.monotonic() < end:
                self.report(form)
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
    "alone": (Turn.alone, MIX_CALLS),
    "jobs": (Turn.jobs, CLIENTS * JOBS),
    "backlog": (Turn.backlog, BACKLOG),
    "report": (Turn.report, 0),
    "during-report": (Turn.during_report, 0),
    "columns": (partial(Turn.report, form="report_columns"), 0),
    "during-columns": (partial(Turn.during_report, form="report_columns"), 0),
}
"""The work of each row, and its number of calls, or 0 if its figure is a duration."""


_turn_numbers = count(1)


def connect(stack: ExitStack, servers: list[str] | PostgreSQL) -> ClassShop | SqlShop:
    if isinstance(servers, PostgreSQL):
        return SqlShop(stack.enter_context(servers.connect())())
    return ClassShop(stack, servers)


def serve(client: int, servers: list[str] | PostgreSQL, pipe: Any, event: Any) -> None:
    with ExitStack() as stack:
        shop = connect(stack, servers)
        for row, number in iter(pipe.recv, None):
            if row == "fill":
                shop.fill(number)
                shop.mark_mailed(0)
                pipe.send(None)
            elif row == "sums":
                pipe.send(shop.sums())
            else:
                if isinstance(shop, SqlShop):
                    shop.has_functions = row == "functions"
                turn = Turn(shop, client, number, event)
                pipe.send((ROWS[row][0](turn), turn.seconds))


class Clients:
    """The processes that call one system."""

    def __init__(self, stack: ExitStack, servers: list[str] | PostgreSQL) -> None:
        spawn = multiprocessing.get_context("spawn")
        self.pipes = []
        self.event = spawn.Event()
        for client in range(CLIENTS):
            near, far = spawn.Pipe()
            process = spawn.Process(target=serve, args=(client, servers, far, self.event))
            process.start()
            stack.callback(process.kill)
            self.pipes.append(near)
            far.close()

    def ask(self, request: str, number: int = 0) -> object:
        """Use the first client, because this process may refuse the nodes of an old checkout."""
        self.pipes[0].send((request, number))
        return self.pipes[0].recv()

    def turn(self, row: str, number: int) -> tuple[object, float]:
        self.event.clear()
        began = time.monotonic()
        for pipe in self.pipes:
            pipe.send((row, number))
        answers, seconds = zip(*[pipe.recv() for pipe in self.pipes], strict=True)
        return answers, max(seconds) or time.monotonic() - began


def compare(row: str, systems: list[Clients], given: argparse.Namespace) -> str:
    pairs = []
    for number in islice(_turn_numbers, given.rounds + 1):
        (answers, ours), (expected, theirs) = (each.turn(row, number) for each in systems)
        assert answers == expected, f"the answers of {row} differ"
        pairs.append((ours, theirs, theirs / ours))
    # The first pair opens sessions and prepares statements.
    *seconds, ratio = map(statistics.median, zip(*pairs[1:], strict=True))
    calls = ROWS[row][1]
    shown = [f"{calls / it:,.0f}/s" if calls else f"{it * 1000:,.1f} ms" for it in seconds]
    other = given.against or "PostgreSQL"
    return f"{row:14} txraft {shown[0]:>9}, {other} {shown[1]:>9}, ratio {ratio:.3f}"


def start_txraft(stack: ExitStack, place: Path, checkout: Path) -> Clients:
    with code_of(checkout):
        return Clients(stack, start_service(stack, place, "orders_class"))


def start_postgresql(stack: ExitStack, place: Path) -> Clients:
    try:
        return Clients(stack, PostgreSQL.start(stack, place))
    except CannotRun as error:
        sys.exit(f"this needs PostgreSQL: {error}")


def main() -> None:
    """Start both systems, and print a line for each row. Above 1, txraft is better."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", help="some of " + " ".join(ROWS))
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--orders", type=int, default=100_000)
    add_option(parser)
    given = parser.parse_args()
    if unknown := set(given.rows) - set(ROWS):
        parser.error(f"no row {', '.join(sorted(unknown))}")
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        systems = [start_txraft(stack, place / "txraft", THIS_CHECKOUT)]
        if given.against:
            systems.append(start_txraft(stack, place / "other", given.against))
        else:
            systems.append(start_postgresql(stack, place))
        for each in systems:
            each.ask("fill", given.orders)
        for row in given.rows or ROWS:
            print(compare(row, systems, given), flush=True)
        assert systems[0].ask("sums") == systems[1].ask("sums"), "the final sums differ"


if __name__ == "__main__":
    main()
