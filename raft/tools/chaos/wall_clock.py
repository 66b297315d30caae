"""A launcher for twistd with a wall clock that another process can shift at any time.

    python -P wall_clock.py FILE CALLS ARGUMENTS...

FILE holds one double in native byte order: the number of seconds by which this process's wall clock
is ahead of the real one. It is read each time the clock is read. Monotonic time is unaffected, as
it is when an operator sets the clock. Only this process is changed. CALLS is the file used by
`raft.tools.chaos.slow_calls`.
"""

from __future__ import annotations

import mmap
import struct
import sys
import time
from pathlib import Path

_FORMAT = struct.Struct("d")


def set_ahead(path: Path, seconds: float) -> None:
    """Write a clock file, so that the wall clock that uses it is `seconds` ahead from now on."""
    if not path.exists():
        path.write_bytes(_FORMAT.pack(seconds))
        return
    with path.open("r+b") as file:
        # Overwrite in place with a single write, so that processes that mapped the file see it.
        file.write(_FORMAT.pack(seconds))


def install(path: str) -> None:
    """Patch `time.time` and `time.time_ns` in this process to add the offset in the file."""
    with open(path, "rb") as file:
        ahead = mmap.mmap(file.fileno(), _FORMAT.size, prot=mmap.PROT_READ)
    true, true_ns = time.time, time.time_ns
    time.time = lambda: true() + _FORMAT.unpack_from(ahead)[0]
    time.time_ns = lambda: true_ns() + int(_FORMAT.unpack_from(ahead)[0] * 1e9)


if __name__ == "__main__":
    install(sys.argv.pop(1))
    # Import only now, so that modules that import `time.time` by name get the patched one.
    from twisted.scripts.twistd import run

    from raft.tools.chaos import slow_calls

    slow_calls.install(sys.argv.pop(1))
    run()
