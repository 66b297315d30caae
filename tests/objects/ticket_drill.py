"""The ticket service on real processes, while leaders and workers are killed.

    python -m tests.objects.ticket_drill --minutes 10 --seed 7

Customers pay at about the moment at which their reservations expire. In the end each order must be
paid or expired, as its customer saw, and its job must have been finished exactly once. The
seed decides the faults and the customers' choices, but not how the processes interleave.
"""

from __future__ import annotations

import argparse
import math
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count, cycle
from pathlib import Path

from raft.blocking import BlockingClient, BlockingCoordination
from raft.errors import RaftError
from raft.testing.processes import ProcessCluster, start_process
from tests.contract.callers import until
from tests.objects.ticket_service import TICKETS, RemoteTickets, Unavailable, mail_one

CUSTOMERS, WORKERS = 24, 3
LEASE_SECONDS, TIMEOUT_SECONDS = 2, 90
FAULTS = ["leader", "leader", "worker", "worker", "leader and worker", "slow worker", "all nodes"]
TEXTS = {"paid": "Your order is paid.", "expired": "Your reservation has expired."}


def work(addresses):
    """Print each mail. Most of a worker's time passes between a mail and the end of its job."""

    def send(_, text, idempotency_key):
        os.write(1, f"{idempotency_key} {text}\n".encode())
        time.sleep(0.05)

    tickets = RemoteTickets(BlockingClient(addresses))
    coordination = BlockingCoordination(addresses, lease_seconds=LEASE_SECONDS)
    while True:
        with suppress(RaftError):
            mail_one(tickets, coordination, send)


class Drill:
    def __init__(self, directory, seed):
        settings = {"machine_path": str(TICKETS), "snapshot_entries": 500}
        self.cluster = ProcessCluster(directory, machine="tickets:Tickets", settings=settings)
        self.client = BlockingClient(self.cluster.addresses, timeout_seconds=TIMEOUT_SECONDS)
        self.tickets, self.mails = RemoteTickets(self.client), Path(directory, "mails")
        self.seed, self.rng = seed, random.Random(seed)
        self.workers: list[subprocess.Popen[bytes]] = []
        self.expected_ends: dict[str, str] = {}
        self.counts: Counter[str] = Counter()
        self.is_over = threading.Event()

    def run(self, seconds):
        """Return what has happened how often; raise `AssertionError` for a broken promise."""
        try:
            self.cluster.start_processes()
            self.workers += [self.new_worker() for _ in range(WORKERS)]
            with self.client, ThreadPoolExecutor(CUSTOMERS) as pool:
                customers = pool.map(self.buy, range(CUSTOMERS))
                try:
                    self.inject_faults(seconds)
                finally:
                    self.is_over.set()
                list(customers)
                self.check()
        finally:
            for worker in self.workers:
                worker.kill()
                worker.wait()
            self.cluster.destroy()
        return self.counts

    def new_worker(self):
        path = os.pathsep.join(map(os.path.abspath, [TICKETS.parents[1], *sys.path]))
        module = ["-m", "tests.objects.ticket_drill", "--work", *self.cluster.addresses]
        return start_process(["env", f"PYTHONPATH={path}", sys.executable, *module], self.mails)

    def buy(self, customer):
        rng = random.Random(f"{self.seed}/{customer}")
        for number in count():
            if self.is_over.is_set():
                return
            seconds, began = rng.uniform(0.1, 1.5), time.monotonic()
            order = self.tickets.reserve(f"{customer}/{number}", "ada@example.com", seconds)
            self.expected_ends[order] = "expired"
            if rng.random() < 0.2:
                continue
            time.sleep(max(0, seconds + rng.gauss(-0.01, 0.03)))
            try:
                self.tickets.pay(order)
                self.expected_ends[order] = "paid"
            except Unavailable:
                assert time.monotonic() - began >= seconds, f"{order} has expired early"

    def inject_faults(self, seconds):
        assert until(self.mails.read_text, TIMEOUT_SECONDS)
        end = time.monotonic() + seconds
        for fault in cycle(self.rng.sample(FAULTS, len(FAULTS))):
            if time.monotonic() > end and self.counts.keys() >= {*FAULTS}:
                return
            self.counts[fault] += 1
            leader, number = self.client.leader()[0], self.rng.randrange(WORKERS)
            for id in self.cluster.nodes:
                if fault == "all nodes" or ("leader" in fault and id == leader):
                    self.cluster.kill(id)
            if fault == "slow worker":
                self.stop_workers_beyond_their_leases()
            elif "worker" in fault:
                self.workers[number].kill()
                self.workers[number].wait()
                self.workers[number] = self.new_worker()
            self.cluster.start_processes()
            self.client.read(["usage"])
            time.sleep(self.rng.uniform(0.2, 2))

    def stop_workers_beyond_their_leases(self):
        for worker in self.workers[1:]:
            worker.send_signal(signal.SIGSTOP)
        time.sleep(2 * LEASE_SECONDS)
        for worker in self.workers[1:]:
            worker.send_signal(signal.SIGCONT)

    def is_idle(self):
        timers = self.client.read(["$timers", False, 1])
        jobs = self.client.read(["queue", "mail"])
        return not (timers or jobs["ready"] or jobs["delayed"] or jobs["given"])

    def states(self):
        with suppress(RaftError):
            found = [self.client.status(each) for each in self.cluster.addresses]
            return {(each["last_applied"], each["digest"]) for each in found}
        return set()

    def wait_for_backlog(self):
        """Wait while the workers reduce the backlog, which grows with the length of the run."""
        before = math.inf
        while 0 < (ready := self.client.read(["queue", "mail"])["ready"]) < before:
            before = ready
            until(self.is_idle, 10)

    def check(self):
        self.wait_for_backlog()
        assert until(self.is_idle, TIMEOUT_SECONDS), (
            self.client.read(["$timers", False, 5]),
            self.client.read(["queue", "mail"]),
            self.mails.read_text()[-2000:],
        )
        sent = defaultdict(list)
        for line in self.mails.read_text().splitlines():
            order, _, text = line.partition(" ")
            sent[order].append(text)
        for order, end in self.expected_ends.items():
            history = self.tickets.history(order)
            assert history == ("reserved", end, "mailed"), f"{order}: told {end}, has {history}"
            assert set(sent[order]) == {TEXTS[end]}, f"{order} is {end}, and got {sent[order]}"
            self.counts[end] += 1
            self.counts["repeated mails"] += len(sent.pop(order)) - 1
        assert not sent, f"mails without an order: {list(sent.items())[:5]}"
        assert until(lambda: len(self.states()) == 1, TIMEOUT_SECONDS), self.states()
        assert not [node.log for node in self.cluster.nodes.values() if "Traceback" in node.log]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=10)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--work", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work:
        work(options.work)
    print("seed", options.seed, flush=True)
    with tempfile.TemporaryDirectory() as directory:
        print(dict(Drill(directory, options.seed).run(60 * options.minutes)))


if __name__ == "__main__":
    main()
