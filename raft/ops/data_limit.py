"""Lowers RLIMIT_DATA for a while, so that an allocation fails before the kernel kills the process.

That limit also counts memory that is only reserved, such as the stacks of threads, and children
inherit it. So it is computed from the present usage, again for each new thread, and is lifted for
the start of a child and for an import, in which a native library may reserve much.
"""

from __future__ import annotations

import os
import resource
import sys
import threading
import time
from collections.abc import Hashable
from contextlib import suppress
from typing import Final

LEAST_SPARE_BYTES: Final = 32 << 20
"""What the node's own code can allocate between two updates, however full the memory is."""
LIFTED_SECONDS: Final = 0.25

_THREAD_EVENTS: Final = frozenset({"_thread.start_new_thread", "_thread.start_joinable_thread"})
_EVENTS: Final = _THREAD_EVENTS | {
    "_posixsubprocess.fork_exec",
    "import",
    "os.fork",
    "os.forkpty",
    "os.posix_spawn",
    "os.system",
    "subprocess.Popen",
}


class DataLimit:
    """The soft RLIMIT_DATA of this process. Any thread may use it. It needs /proc."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._ceilings: dict[Hashable, int] = {}
        self._configured: int | None = None
        """The limit to restore, while it is lowered."""
        self._lifted_until = 0.0
        self._pid = 0

    def configured_bytes(self) -> int:
        """Return the limit that the process has otherwise, as `getrlimit` gives it."""
        with self._lock:
            present = resource.getrlimit(resource.RLIMIT_DATA)[0]
            return present if self._configured is None else self._configured

    def restrict(self, holder: Hashable, ceiling_bytes: int | None) -> None:
        """Refuse allocations beyond so much resident memory, until `holder` gives None."""
        if ceiling_bytes is None and holder not in self._ceilings:
            return
        with self._lock:
            if not self._pid:
                self._add_hook()
            if ceiling_bytes is None:
                self._ceilings.pop(holder, None)
            else:
                self._ceilings[holder] = ceiling_bytes
            self._update()

    def _add_hook(self) -> None:
        """Begin to watch the events. That lasts and costs time, so it waits for the first need."""
        self._pid = os.getpid()
        sys.addaudithook(self._audit)
        if sys.version_info < (3, 12):
            # The first releases of CPython 3.11 have no event for a new thread.
            start = vars(threading)["_start_new_thread"]

            def audited_start(*arguments: object) -> object:
                self._audit("_thread.start_new_thread", arguments)
                return start(*arguments)

            vars(threading)["_start_new_thread"] = audited_start

    def _audit(self, event: str, _: object) -> None:
        if event in _EVENTS and self._ceilings and os.getpid() == self._pid:
            with self._lock:
                if event not in _THREAD_EVENTS:
                    self._lifted_until = time.monotonic() + LIFTED_SECONDS
                self._update()

    def _update(self) -> None:
        configured = self.configured_bytes()
        limit = configured
        if self._ceilings and time.monotonic() >= self._lifted_until:
            with suppress(OSError, MemoryError):
                wanted = _limit_for(min(self._ceilings.values()))
                limit = wanted if configured < 0 else min(wanted, configured)
        # A sandbox may forbid the system call.
        with suppress(OSError, ValueError):
            hard = resource.getrlimit(resource.RLIMIT_DATA)[1]
            resource.setrlimit(resource.RLIMIT_DATA, (limit, hard))
            self._configured = None if limit == configured else configured


def _limit_for(ceiling_bytes: int) -> int:
    with open("/proc/self/statm", "rb", buffering=0) as file:
        pages = file.read(200).split()
    resident, data = (int(pages[at]) * resource.getpagesize() for at in (1, 5))
    return data + max(ceiling_bytes - resident, LEAST_SPARE_BYTES)


DATA_LIMIT: Final = DataLimit()
