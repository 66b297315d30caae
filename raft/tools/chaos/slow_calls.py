"""Injection of slow state machine calls into a node under test, for any state machine.

A file holds one double in native byte order: the monotonic time until which each command and query
of the node blocks. `install` runs in the node's process, and patches only that process.
"""

from __future__ import annotations

import mmap
import struct
import time
from collections.abc import Callable
from functools import wraps
from pathlib import Path
from typing import Any

from raft.replica import Replica

_FORMAT = struct.Struct("d")


def block_for(path: Path, seconds: float) -> None:
    """Make each call of the node that has mapped `path` block until `seconds` from now."""
    # In place, because the node has mapped the file.
    with path.open("r+b" if path.exists() else "wb") as file:
        file.write(_FORMAT.pack(time.monotonic() + seconds))


def install(path: str) -> None:
    """Patch `Replica` so that commands and queries block until the time in the file."""
    with open(path, "rb") as file:
        until = mmap.mmap(file.fileno(), _FORMAT.size, prot=mmap.PROT_READ)

    def blocking(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)
        def call(*arguments: Any) -> Any:
            while (seconds := _FORMAT.unpack_from(until)[0] - time.monotonic()) > 0:
                time.sleep(min(seconds, 0.05))
            return method(*arguments)

        return call

    for name in ("apply", "answers"):
        setattr(Replica, name, blocking(getattr(Replica, name)))
