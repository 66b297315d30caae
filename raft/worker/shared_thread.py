"""The renewal of Django's connections in the one thread of asgiref's `sync_to_async`.

All asyncio jobs of a process share that thread's connections, so the state here belongs to the
process. Call these functions in the reactor's thread. They never wait for the other thread, which
may hang.
"""

from __future__ import annotations

import sys
import threading
import time
import traceback
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final

from raft.worker import django_connections as django
from raft.worker.attempts import log

STALL_SECONDS: Final = 5.0
WARNING_SECONDS: Final = 60.0

_asyncio_jobs: set[object] = set()
_renewals: dict[Callable[[], None], Future[None]] = {}


def job_begins(job: object, *, is_asyncio: bool) -> None:
    """Queue a test of the connections. A blocking job reaches them through `asyncio.run`."""
    is_first = is_asyncio and not _asyncio_jobs
    _renew(django.close_unfit_connections if is_first else django.close_broken_connections)
    if is_asyncio:
        _asyncio_jobs.add(job)


def job_ended(job: object) -> None:
    """Queue the closing of faulty connections, and of expired ones after the last asyncio job."""
    if job in _asyncio_jobs:
        _asyncio_jobs.remove(job)
        # Another job may have a cursor or a lock on a connection that has only expired.
        _renew(django.close_faulty_connections if _asyncio_jobs else django.close_unfit_connections)
    elif not _asyncio_jobs:
        _renew(django.close_faulty_connections)


def mark_hung_call() -> None:
    """Leave a thread that lasts as long as a hung call, which `raft worker` then abandons."""
    if (executor := _executor()) is not None:
        with suppress(RuntimeError):
            last, name = executor.submit(bool), "raft worker queries"
            threading.Thread(target=wait, args=[[last]], name=name, daemon=True).start()


def _executor() -> Any:
    """Return asgiref's executor, or None if it has no thread, which a renewal must not start."""
    bridge = getattr(sys.modules.get("asgiref.sync"), "SyncToAsync", None)
    executor = getattr(bridge, "single_thread_executor", None)
    return executor if getattr(executor, "_threads", True) else None


def _renew(close: Callable[[], None]) -> None:
    if (executor := _executor()) is None or not django.uses_django():
        return
    # A renewal that is still queued serves this job too.
    if (last := _renewals.get(close)) is None or last.running() or last.done():
        is_first = not _renewals
        # The executor refuses calls during the exit of the interpreter.
        with suppress(RuntimeError):
            _renewals[close] = executor.submit(close)
            if is_first:
                threading.Thread(target=_watch, name="raft query watcher", daemon=True).start()


def _watch() -> None:
    while True:
        time.sleep(STALL_SECONDS / 5)
        if wait(_renewals.copy().values(), STALL_SECONDS).not_done:
            log().warning(
                "Django's asynchronous queries have waited %d s for the one thread of"
                " sync_to_async. Move slow calls to a blocking handler, or give them a timeout of"
                " their own. The thread is at:\n%s",
                STALL_SECONDS,
                _stack(),
            )
            time.sleep(WARNING_SECONDS)


def _stack() -> str:
    for thread in getattr(_executor(), "_threads", ()):
        # With gevent, the thread is a greenlet, which has no entry.
        if frame := sys._current_frames().get(thread.ident):
            return "".join(traceback.format_stack(frame)).rstrip()
    return "an unknown line"
