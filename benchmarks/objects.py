"""Replicated classes: `python benchmarks/objects.py [--rounds 7] [--rows 1000000]`.

1. Bookings a second on three nodes, beside a hand-written machine that validates as much. Both
   clusters run at once and take turns; the ratio is the median of the rounds.
2. The longest step of a snapshot and of a restore, in CPU time, with the collector running.
3. The memory of a table, beside the same rows in a dict.

With `--against COMMIT` it compares only the bookings a second with those of that commit. Each side
has its own nodes and its own client process, and they take turns.
"""

from __future__ import annotations

import argparse
import gc
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import tracemalloc
import uuid
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import msgspec
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import react
from twisted.internet.threads import deferToThread
from zope.interface import implementer

from raft import CommandError, IStateMachine, RaftClient
from raft.machines.slices import packed
from raft.objects import DeferredProxy
from raft.testing.processes import ProcessCluster

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE.parent / "tests" / "objects" / "frozen_examples"))

from hall import Booking, Hall  # noqa: E402

NOW, PRICE = datetime.now(UTC), Decimal("12.50")
AT_ONCE, WRITES = 1000, 20_000


class Book(msgspec.Struct, forbid_unknown_fields=True):
    seat: str
    price: Decimal
    at: datetime


@implementer(IStateMachine)
class HallByHand:
    """Checks its arguments and what it stores, without atomicity, order, changes or a schema."""

    def __init__(self):
        self.seats, self.takings = {}, Decimal(0)

    def apply(self, command, context):
        given = msgspec.convert(command[1], Book)
        if given.seat in self.seats:
            raise CommandError("SeatTaken", given.seat)
        plain = msgspec.to_builtins(Booking(context.uuid(), given.price, given.at))
        self.seats[given.seat] = msgspec.convert(plain, Booking)
        self.takings = msgspec.convert(msgspec.to_builtins(self.takings + given.price), Decimal)
        return plain

    def query(self, query):
        return len(self.seats)

    def snapshot(self):
        rows = list(self.seats.items())
        return packed(part for seat, row in rows for part in (seat, msgspec.msgpack.encode(row)))

    def restore(self, chunks):
        raise NotImplementedError


class RemoteHall(DeferredProxy, Hall): ...


def by_hand(client):
    def book(seat, price, at):
        given = msgspec.to_builtins({"seat": seat, "price": price, "at": at})
        msgspec.convert(given, Book)
        return client.write(["book", given]).addCallback(msgspec.convert, Booking)

    return book


async def rate(book, prefix, writes=WRITES):
    seats = iter(range(writes))

    async def worker():
        for number in seats:
            await book(f"{prefix}/{number}", PRICE, NOW)

    begun = time.perf_counter()
    await gatherResults([Deferred.fromCoroutine(worker()) for _ in range(AT_ONCE)])
    return writes / (time.perf_counter() - begun)


async def throughput(rounds):
    os.environ["PYTHONPATH"] = os.pathsep.join([str(HERE), sys.path[0]])
    with tempfile.TemporaryDirectory() as directory:
        names = {"class": "hall:Hall", "hand": "objects:HallByHand"}
        clusters = [ProcessCluster(Path(directory, at), machine=names[at]) for at in names]
        try:
            for cluster in clusters:
                await cluster.start()
            clients = [RaftClient(each.addresses, timeout_seconds=60) for each in clusters]
            books = [RemoteHall(clients[0]).book, by_hand(clients[1])]
            pairs = [[await rate(book, number) for book in books] for number in range(rounds + 1)]
        finally:
            for cluster in clusters:
                cluster.destroy()
    ours, theirs = (statistics.median(each) for each in zip(*pairs[1:], strict=True))
    ratios = sorted(one / other for one, other in pairs[1:])
    print(f"bookings a second: {ours:,.0f}, by hand {theirs:,.0f}")
    print(f"ratio: {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


async def take_turns(writes):
    """Run one side of `against`: a turn of bookings for each line of input."""
    os.environ["PYTHONPATH"] += os.pathsep + sys.path[0]
    with tempfile.TemporaryDirectory() as directory:
        cluster = ProcessCluster(Path(directory, "nodes"), machine="hall:Hall")
        try:
            await cluster.start()
            book = RemoteHall(RaftClient(cluster.addresses, timeout_seconds=60)).book
            while prefix := await deferToThread(sys.stdin.readline):
                print(await rate(book, prefix, writes), flush=True)
        finally:
            cluster.destroy()


def against(commit, rounds):
    def turn(side, number):
        print(number, file=side.stdin, flush=True)
        return float(side.stdout.readline())

    with tempfile.TemporaryDirectory() as directory:
        archive = subprocess.check_output(["git", "-C", HERE.parent, "archive", commit])
        subprocess.run(["tar", "x", "-C", directory], input=archive, check=True)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        words = [sys.executable, __file__, "--turns", "5000"]
        ours, theirs = (
            subprocess.Popen(words, env={**os.environ, "PYTHONPATH": str(path)}, **pipes)
            for path in (HERE.parent, directory)
        )
        with ours, theirs:
            ratios = [turn(ours, each) / turn(theirs, each) for each in range(rounds + 1)][1:]
    low, middle, high = statistics.quantiles(ratios)
    print(f"bookings a second, times those of {commit}: {middle:.2f} ({low:.2f} to {high:.2f})")


def filled(rows):
    machine = IStateMachine(Hall())
    context = SimpleNamespace(index=1, uuid=uuid.uuid4)
    for number in random.Random(0).sample(range(rows), rows):
        context.index += 1
        machine.apply(["book", {"seat": f"s{number}", "price": "12.50", "at": f"{NOW}"}], context)
    return machine


def longest_ms(begin):
    """Return the longest step of an iterator, its making included, and what it yields."""
    before, steps, found = time.process_time(), [], []
    for each in begin():
        found.append(each)
        steps.append((now := time.process_time()) - before)
        before = now
    return 1000 * max(steps), found


def steps(rows):
    machine = filled(rows)
    snapshot_ms, chunks = longest_ms(machine.snapshot)
    before = time.process_time()
    gc.collect()
    collect_ms = 1000 * (time.process_time() - before)
    restore_ms, _ = longest_ms(lambda: machine.restoring(iter(chunks)))
    print(f"{rows:,} rows: the longest step of a snapshot takes {snapshot_ms:.1f} ms of CPU,")
    print(f"of a restore {restore_ms:.1f} ms, and a full garbage collection {collect_ms:.0f} ms")


def memory(rows):
    def size_of(make):
        tracemalloc.start()
        kept = make()
        size, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return size, kept

    ours, machine = size_of(lambda: filled(rows))
    theirs, _ = size_of(lambda: {f"{k} "[:-1]: row for k, row in machine._instance.seats.items()})
    print(f"memory: {ours / rows:.0f} bytes a row, {ours / theirs:.2f} times that in a dict")


async def main(_):
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--against", metavar="COMMIT")
    parser.add_argument("--turns", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.turns:
        await take_turns(options.turns)
        return
    if options.against:
        against(options.against, options.rounds)
        return
    if options.rounds:
        await throughput(options.rounds)
    if options.rows:
        steps(options.rows)
        memory(options.rows)


if __name__ == "__main__":
    react(main)
