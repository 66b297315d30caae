"""The job of `workers.py`, which only reports when it has started."""

import fcntl
import os
import struct
import time
from functools import cache
from pathlib import Path

CONCURRENCY = 8
START = struct.Struct("qd")
"""A job's number, and the monotonic time of its start."""


def shared_file(name: str) -> Path:
    """Return the path of a file that all processes of the comparison use."""
    return Path(os.environ["WORKERS_DIRECTORY"], name)


@cache
def starts_pipe() -> int:
    """Return the descriptor of the named pipe through which jobs report."""
    return os.open(shared_file("starts"), os.O_RDWR)


def run(number: int) -> None:
    """Report the start. A job with a negative number then blocks while a backlog is put."""
    os.write(starts_pipe(), START.pack(number, time.monotonic()))
    if number < 0:
        with shared_file("lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)
