"""The closing of Django's database connections after a job, if the application uses Django.

Django keeps a connection for each thread, and replaces a broken one only around a web request.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, TypeVar

from raft.worker.attempts import log

T = TypeVar("T")


def run_and_close(work: Callable[[], T]) -> T:
    """Call `work`, and then close this thread's connections."""
    try:
        return work()
    finally:
        _close()


async def await_and_close(work: Callable[[], Awaitable[None]]) -> None:
    """Await `work`, whose queries get a thread and connections of their own, as in a request."""
    asgiref: Any = sys.modules.get("asgiref.sync")
    if _connections() is None or asgiref is None:
        return await work()
    async with asgiref.ThreadSensitiveContext():
        try:
            return await work()
        finally:
            await asgiref.sync_to_async(_close)()


class ClosingThreadPool(ThreadPoolExecutor):
    """The threads of `asyncio.to_thread`, which all jobs share."""

    def submit(self, function: Callable[..., T], /, *args: Any, **named: Any) -> Future[T]:
        """Schedule a call, after which its thread's connections are closed."""
        return super().submit(run_and_close, partial(function, *args, **named))


def _connections() -> Any:
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    is_used = settings is not None and settings.configured
    return getattr(sys.modules.get("django.db"), "connections", None) if is_used else None


def _close() -> None:
    try:
        if (connections := _connections()) is not None:
            connections.close_all()
    except Exception:
        log().exception("Django's database connections cannot be closed after a job")
