"""A worker that each job kills."""

import os
import signal

from raft.coordination import Item
from raft.worker import Worker

worker = Worker(lease_seconds=3)


@worker.handler("work")
def die(job: Item[int]) -> None:
    os.kill(os.getpid(), signal.SIGKILL)
