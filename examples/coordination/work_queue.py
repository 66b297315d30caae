"""Workers are killed at random, and each job counts once: python work_queue.py ADDRESS..."""

import contextlib
import multiprocessing
import random
import sys
import time
from multiprocessing.process import BaseProcess

from raft.blocking import BlockingCoordination
from raft.errors import RaftError

JOBS = 40


def work(addresses: list[str]) -> None:
    with BlockingCoordination(addresses, lease_seconds=2) as coordination:
        while True:
            with contextlib.suppress(RaftError), coordination.queue("numbers").get() as item:
                time.sleep(0.05)
                # The result and the end of the item are one command: both happen, or neither.
                coordination.commit([item.proof], [["add", "sum", item.value], item.finish])


def hire(addresses: list[str]) -> BaseProcess:
    worker = multiprocessing.get_context("spawn").Process(
        target=work, args=[addresses], daemon=True
    )
    worker.start()
    return worker


def main(addresses: list[str]) -> None:
    with BlockingCoordination(addresses, timeout_seconds=30) as coordination:
        begun = coordination.set("sum", 0)
        for number in range(1, JOBS + 1):
            coordination.queue("numbers").put(number, attempts=100)
        workers = [hire(addresses), hire(addresses)]
        for done, _ in enumerate(coordination.watch("sum", after=begun), 1):
            if done == JOBS:
                break
            if done % 10 == 0:
                time.sleep(random.uniform(0, 0.05))
                workers.pop(random.randrange(2)).kill()
                workers.append(hire(addresses))
                print("killed a worker")
        print("sum", coordination.counter("sum").get())


if __name__ == "__main__":
    main(sys.argv[1:])
