"""Compares background jobs with `raft worker` and with Celery on Redis, in alternating turns.

    python benchmarks/peers/workers.py [--rounds 9] [--jobs 200] [--against CHECKOUT] [ROW ...]

Each job must run exactly once. README.md describes the rows, says which faults each system
survives, and what to install.
"""

from __future__ import annotations

import argparse
import fcntl
import multiprocessing
import os
import select
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from importlib import import_module
from importlib.util import find_spec
from itertools import count, islice
from pathlib import Path
from typing import Any

from checkouts import THIS_CHECKOUT, add_option, code_of, start_service
from systems import ANSWER_SECONDS, HOST, CannotRun, free_ports
from workers_job import CONCURRENCY, START, shared_file, starts_pipe

PRODUCERS = 4
PAUSE_SECONDS = 0.02
"""The pause between two reads of the jobs' reports, and so between two single jobs."""

_numbers = count(1)


def produce(module: str, address: object, pipe: Any) -> None:
    put = import_module(module).connect(address)
    while True:
        numbers = pipe.recv()
        began = time.monotonic()
        for number in numbers:
            put(number)
        pipe.send(began)


def last_start(numbers: list[int]) -> float:
    """Wait until these jobs have started, and return the time of the last start."""
    starts: list[tuple[int, float]] = []
    while len(starts) < len(numbers):
        if not select.select([starts_pipe()], [], [], ANSWER_SECONDS)[0]:
            raise CannotRun(f"no job has started within {ANSWER_SECONDS:.0f} s")
        starts += START.iter_unpack(os.read(starts_pipe(), 4096 * START.size))
        time.sleep(PAUSE_SECONDS)
    assert sorted(number for number, _ in starts) == sorted(numbers), "a job has run twice"
    return max(at for _, at in starts)


class Producers:
    """The processes that put one system's jobs. Each workload returns the seconds for one job."""

    def __init__(self, stack: ExitStack, module: str, address: object) -> None:
        spawn = multiprocessing.get_context("spawn")
        self.pipes = []
        for _ in range(PRODUCERS):
            near, far = spawn.Pipe()
            process = spawn.Process(target=produce, args=(module, address, far))
            process.start()
            stack.callback(process.kill)
            self.pipes.append(near)
            far.close()

    def put(self, numbers: list[int]) -> float:
        """Put these jobs, and return the time at which the first put began."""
        pipes = self.pipes[: len(numbers)]
        for at, pipe in enumerate(pipes):
            pipe.send(numbers[at::PRODUCERS])
        return min(pipe.recv() for pipe in pipes)

    def stream(self, jobs: int) -> float:
        numbers = list(islice(_numbers, jobs))
        began = self.put(numbers)
        return (last_start(numbers) - began) / jobs

    def backlog(self, jobs: int) -> float:
        blocking = [-number for number in islice(_numbers, CONCURRENCY)]
        numbers = list(islice(_numbers, jobs))
        with shared_file("lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.put(blocking)
            last_start(blocking)
            self.put(numbers)
            began = time.monotonic()
        return (last_start(numbers) - began) / jobs

    def latency(self, jobs: int) -> float:
        return statistics.median(self.stream(1) for _ in range(max(1, jobs // 10)))


ROWS = {"stream": Producers.stream, "backlog": Producers.backlog, "latency": Producers.latency}


def start_txraft(stack: ExitStack, place: Path, checkout: Path) -> Producers:
    with code_of(checkout):
        return Producers(stack, "workers_txraft", start_service(stack, place, "workers_txraft"))


def start_celery(stack: ExitStack, place: Path) -> Producers:
    if not (shutil.which("redis-server") and find_spec("celery") and find_spec("redis")):
        sys.exit('this needs redis-server in PATH, and pip install "celery[redis]"')
    (port,) = free_ports(1)
    broker = f"redis://{HOST}:{port}"
    redis = ["redis-server", "--bind", HOST, "--port", str(port), "--save", ""]
    redis += ["--appendonly", "yes", "--appendfsync", "always"]
    worker = [sys.executable, "-m", "celery", "--app=workers_celery", f"--broker={broker}"]
    worker += ["worker", f"--concurrency={CONCURRENCY}"]
    worker += [f"--without-{each}" for each in ("gossip", "mingle", "heartbeat")]
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    with code_of(THIS_CHECKOUT):
        for words in redis, worker:
            process = stack.enter_context(subprocess.Popen(words, cwd=place, **quiet))
            stack.callback(process.terminate)
        return Producers(stack, "workers_celery", broker)


def compare(row: str, systems: list[Producers], given: argparse.Namespace) -> str:
    pairs = []
    for _ in range(given.rounds):
        ours, theirs = (ROWS[row](each, given.jobs) for each in systems)
        pairs.append((ours, theirs, theirs / ours))
    *seconds, ratio = map(statistics.median, zip(*pairs, strict=True))
    shown = [f"{it * 1000:.1f} ms" if row == "latency" else f"{1 / it:,.0f}/s" for it in seconds]
    other = given.against or "Celery"
    return f"{row:8} txraft {shown[0]:>8}, {other} {shown[1]:>8}, ratio {ratio:.2f}"


def main() -> None:
    """Start both systems, and print a line for each row. Above 1, txraft is better."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", help="some of " + " ".join(ROWS))
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--jobs", type=int, default=200, help="in one turn; at most 4,000")
    add_option(parser)
    given = parser.parse_args()
    if unknown := set(given.rows) - set(ROWS):
        parser.error(f"no row {', '.join(sorted(unknown))}")
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.environ["WORKERS_DIRECTORY"] = str(place)
        os.mkfifo(shared_file("starts"))
        systems = [start_txraft(stack, place / "txraft", THIS_CHECKOUT)]
        if given.against:
            systems.append(start_txraft(stack, place / "other", given.against))
        else:
            systems.append(start_celery(stack, place))
        for each in systems:
            # This opens the connections, and starts all threads or processes of the worker.
            each.backlog(given.jobs)
        for row in given.rows or ROWS:
            print(compare(row, systems, given), flush=True)


if __name__ == "__main__":
    main()
