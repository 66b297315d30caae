"""Lets simulated time pass while a Twisted test waits in the real reactor."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from raft.testing.cluster.threads import STEP_SECONDS


def pass_time_during_waits(advance: Callable[[float], None]) -> Callable[[], None]:
    """Call `advance` at the speed of the real clock whenever the reactor runs; return the undo.

    The reactor runs only while a test waits for the Deferred that it has returned or yielded.
    """
    reactor: Any = sys.modules.get("twisted.internet.reactor")
    if reactor is None:
        return lambda: None

    def step() -> None:
        calls[0] = reactor.callLater(STEP_SECONDS, step)
        advance(STEP_SECONDS)

    calls = [reactor.callLater(STEP_SECONDS, step)]
    return lambda: calls[0].cancel() if calls[0].active() else None


def waiting_threads() -> str:
    """Return a likely cause of a timeout if the real reactor has a thread pool, or else ""."""
    reactor: Any = sys.modules.get("twisted.internet.reactor")
    if getattr(reactor, "threadpool", None) is None:
        return ""
    return (
        ". If the code waits for deferToThread: that needs the real reactor, which does not run "
        "while the cluster advances simulated time. Await the code in a test of pytest-twisted "
        "with the fixture raft_cluster, or let it call deferToThreadPool(reactor, "
        "reactor.getThreadPool(), ...) with the reactor of its client"
    )
