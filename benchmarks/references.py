"""The CPU time of a class with two references, beside the same class without the keyword.

    python benchmarks/references.py [--rounds 15] [--commands 3000]

Each class has three nodes and a client in this process, and the two take turns. A turn adds, moves
and deletes loans, and adds and deletes the members to which they refer. The last line is for a pass
that moves each loan, after each row of which the references are checked.
"""

import argparse
import gc
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any

from twisted.internet.defer import gatherResults

from raft.objects import DeferredProxy, Durable, Index, Table, command, query, start_pass
from raft.testing import InProcessCluster

BOOKS = 5000


@dataclass
class Loan:
    member: int
    book: int


class Library(Durable):
    members: Table[int, str]
    books: Table[int, str]
    loans: Table[int, Loan]
    moved_count: int = 0
    by_member = Index[int, int, Loan]("loans", lambda _, loan: loan.member)
    by_book = Index[int, int, Loan]("loans", lambda _, loan: loan.book)

    @command
    def open(self, count: int) -> None:
        self.books.update(dict.fromkeys(range(count), "title"))
        self.members.update(dict.fromkeys(range(-count, 0), "name"))
        self.loans.update((-1 - each, Loan(-1 - each, each)) for each in range(count))

    @command
    def join(self, number: int) -> None:
        self.members[number] = "name"

    @command
    def lend(self, number: int) -> None:
        self.loans[number] = Loan(number, number % BOOKS)

    @command
    def swap(self, number: int) -> None:
        loan = self.loans[number]
        loan.book = (loan.book + 1) % BOOKS
        self.moved_count += 1

    @command
    def take_back(self, number: int) -> None:
        del self.loans[number]

    @command
    def leave(self, number: int) -> None:
        del self.members[number]

    @command
    def swap_all(self) -> None:
        self.moved_count = 0
        start_pass("swap", self.loans, self.swap)

    @query
    def has_swapped_all(self) -> bool:
        return self.moved_count == len(self.loans)


class CheckedLibrary(Library):
    by_member = Index[int, int, Loan]("loans", lambda _, loan: loan.member, references="members")
    by_book = Index[int, int, Loan]("loans", lambda _, loan: loan.book, references="books")


class RemoteLibrary(DeferredProxy, Library): ...


def stream(count: int, at_once: int, cluster: InProcessCluster, library: RemoteLibrary) -> None:
    methods = library.join, library.lend, library.swap, library.take_back, library.leave
    for start in range(0, max(1, count // len(methods)), at_once):
        for method in methods:
            calls = [method(number) for number in range(start, start + at_once)]
            cluster.run(gatherResults(calls, consumeErrors=True))
            # The followers apply, index and count between the calls.
            cluster.advance(0.03 if at_once > 1 else 0.002)


def one_pass(cluster: InProcessCluster, library: RemoteLibrary) -> None:
    cluster.run(library.swap_all())
    while not cluster.run(library.has_swapped_all()):
        cluster.advance(0.1)


def cpu_seconds(work: Callable[..., None], *arguments: Any) -> float:
    gc.collect()
    began = time.process_time()
    work(*arguments)
    return time.process_time() - began


def main() -> None:
    """Print a line for each load."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--commands", type=int, default=3000)
    given = parser.parse_args()
    loads: dict[str, Callable[..., None]] = {
        "one command at a time": partial(stream, given.commands // 10, 1),
        "200 commands at once": partial(stream, given.commands, 200),
        "a pass": one_pass,
    }
    with ExitStack() as stack:
        sides = []
        for kind in CheckedLibrary, Library:
            cluster = stack.enter_context(InProcessCluster(kind))
            sides.append((cluster, library := RemoteLibrary(cluster.client(timeout_seconds=60))))
            cluster.run(library.open(BOOKS))
            cluster.advance(1)
        for name, load in loads.items():
            pairs = [[cpu_seconds(load, *each) for each in sides] for _ in range(given.rounds)]
            ratio = statistics.median(checked / plain for checked, plain in pairs)
            print(f"{name}: {ratio:.3f} times the CPU time", flush=True)


if __name__ == "__main__":
    main()
