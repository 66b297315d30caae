"""Indexes and passes over a large table, on three real nodes with the default timings.

    python benchmarks/declared.py --rows 1000000

A rolling deploy adds three indexes while a client writes. The program then compares a count and a
page of a twentieth of the rows with a read by key, and runs a pass. It kills the leader several
times, before the deploy and after it. It needs Linux.
"""

import argparse
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from durable import TIMEOUT_SECONDS, Run

from raft.blocking import BlockingClient
from raft.errors import RaftError
from raft.testing.processes import ProcessCluster

STARTER = ThreadPoolExecutor(1)
"""A node ends with the thread that has started it."""
PLAIN = """
from dataclasses import dataclass
from raft.objects import Durable, Index, Table, command, query, start_pass

@dataclass
class Account:
    email: str
    balance: int

class Bank(Durable):
    accounts: Table[int, Account]
    visits: int = 0

    @command
    def fill(self, start: int, end: int) -> None:
        for number in range(start, end):
            self.accounts[number] = Account(f"user{number * 7919 % 9999991}@example.com", number)

    @command
    def visit(self) -> None:
        self.accounts[0].balance += 1

    @command
    def begin(self) -> None:
        start_pass("fees", self.accounts, self.charge)

    @command
    def charge(self, number: int) -> None:
        self.accounts[number].balance -= 1

    @query
    def find(self, number: int) -> Account:
        return self.accounts[number]
"""
INDEXED = f"""{PLAIN}
    by_email = Index[str, int, Account]("accounts", lambda _, it: it.email, unique=True)
    by_branch = Index[int, int, Account]("accounts", lambda number, _: number % 20)
    by_balance = Index[int, int, Account]("accounts", lambda _, it: it.balance)

    @query
    def page(self, number: int) -> tuple[int, list[Account]]:
        found = self.by_branch.find(number % 20, reverse=True)
        return len(found), [row for _, row in found[:20]]
"""


class Declared(Run):
    def restart(self, id: str) -> None:
        """Stop a node in good order if it runs, start it, and wait until it is ready."""
        node = self.cluster.nodes[id]
        if node.running:
            node.process.terminate()
            node.process.wait()
        STARTER.submit(node.start).result()
        while node.running:
            time.sleep(0.2)
            with suppress(RaftError):
                if not self.client.status(node.address, 5)["unready"]:
                    break

    def restart_followers(self) -> int:
        """Return the memory of one of them."""
        for id in self.cluster.nodes.keys() - {self.settled()["id"]}:
            self.restart(id)
        self.proc(id, "clear_refs").write_text("5")
        return self.peak_bytes(id)

    def failovers(self, name: str, count: int) -> None:
        found = []
        for _ in range(count):
            leader = self.settled()["id"]
            began = time.monotonic()
            self.cluster.kill(leader)
            self.client.write(["visit"])
            found.append(round(1000 * (time.monotonic() - began)))
            self.restart(leader)
        print(f"from a kill to the next write, {name}: {sorted(found)} ms", flush=True)

    def look_ups(self) -> None:
        seconds: dict[str, list[float]] = {"find": [], "page": []}
        for number in range(2000):
            for method, found in seconds.items():
                began = time.monotonic()
                result = self.client.read([method, {"number": number * 487 % self.rows}])
                found.append(time.monotonic() - began)
        one, page = (1000 * statistics.median(each) for each in seconds.values())
        print(f"count of {result[0]:,} and a page: {page:.2f} ms, {page / one:.1f} reads by key")

    def run_pass(self) -> None:
        self.client.write(["begin"])
        while self.client.read(["$timers", False, 1]):
            time.sleep(0.2)
        assert self.client.read(["find", {"number": self.rows - 1}])["balance"] == self.rows - 2

    def compare(self, kills: int) -> None:
        self.start(PLAIN)
        for start in range(0, self.rows, 10_000):
            self.client.write(["fill", {"start": start, "end": min(self.rows, start + 10_000)}])
        for id in self.cluster.nodes:
            self.client.take_snapshot(id)
        self.failovers("no index", kills)
        plain_bytes = self.restart_followers()
        (self.cluster.directory / "bank.py").write_text(INDEXED)
        # An election during the builds must not leave this node without the indexes.
        last = self.settled()["id"]
        with self.step("two builds"):
            (indexed_bytes,) = self.beside("write", "visit", self.restart_followers)
        print(f"an index: {(indexed_bytes - plain_bytes) // (3 * self.rows)} bytes per row")
        self.beside("write", "visit", lambda: self.restart(last))
        print("the leader's transfer, restart and build")
        self.look_ups()
        self.failovers("three indexes", kills)
        with self.step("pass"):
            self.beside("write", "visit", self.run_pass)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--kills", type=int, default=3)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as path:
        cluster = ProcessCluster(path, machine="bank:Bank")
        try:
            with BlockingClient(cluster.addresses, timeout_seconds=TIMEOUT_SECONDS) as client:
                Declared(cluster, client, options.rows).compare(options.kills)
        finally:
            cluster.destroy()


if __name__ == "__main__":
    main()
