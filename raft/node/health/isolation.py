"""Connects `raft.isolation` to the watchdog and the settings of a node with a `Durable` class."""

from __future__ import annotations

import faulthandler
import os
import threading
from functools import partial
from typing import Final

from twisted.logger import Logger

from raft.internal_interfaces import IOutcomeMachine
from raft.isolation.calls import Call
from raft.isolation.memory import MemoryGauge
from raft.isolation.placement import MOVED, Placement
from raft.isolation.threads import CallThreads
from raft.isolation.watch import CallWatch, Limits
from raft.node.context import NodeContext
from raft.node.health.reports import BUSY_REPORT_SECONDS, SlowCall
from raft.ops.process_usage import available_bytes, memory_limit_bytes, resident_bytes

_log = Logger()

LAST_LINE_SECONDS: Final = 1.0
"""How long an exiting node waits for its log, whose lock the stuck call may hold."""


class Isolation:
    """The parts of `raft.isolation` for one node. A simulated node has no `threads`."""

    def __init__(self, context: NodeContext, machine: IOutcomeMachine, owns_process: bool) -> None:
        settings = context.settings
        gauge = MemoryGauge(memory_limit_bytes(), resident_bytes, available_bytes)
        has_threads = context.calls.watchdog.has_thread and settings.bounds.long_queries
        self._context = context
        self.limits = Limits.of(
            settings.options.busy_timeout_seconds, settings.call_timeout_seconds
        )
        self.threads = CallThreads(gauge) if has_threads else None
        self._placement = Placement(context.clock, self.threads, machine.instance)
        self.watch = CallWatch(
            self.limits,
            gauge,
            context.clock,
            machine.running_call,
            self._durations,
            lambda: len(context.server.configuration.voters) > 2,
            _exit if owns_process else None,
        )
        if context.calls.watchdog.has_thread:
            machine.use_placement(self._placement)

    def _durations(self) -> tuple[float, float] | None:
        calls = self._context.calls
        if (mark := calls.watchdog.mark) is None or mark[0] is not calls:
            return None
        call = calls.watchdog.described(calls.replica, mark[1], 0, calls.clock() - mark[2])
        return call.seconds, call.stuck_seconds

    def ended(self) -> Call:
        """Return the last call that the watchdog has seen, which has ended, and learn from it."""
        call = self.watch.ended()
        if call.kind == "query" and call.reason != MOVED:
            self._placement.blocked(call, call.seconds)
        return call

    def long_calls(self) -> list[SlowCall]:
        """Describe the calls that have been running in threads for a while."""
        index = self._context.replica.last_applied
        calls = [] if self.threads is None else [*self.threads.running, *self.threads.left()]
        lasting = (each for each in calls if each.seconds >= BUSY_REPORT_SECONDS / 2)
        return [
            SlowCall(each.name, index, round(each.seconds, 1), True, bool(each.line))
            for each in lasting
        ]


def _exit(reason: str) -> None:
    """End the process from the watchdog's thread [RULES A7]."""
    text = "The node exits, so that it can be started again: {reason}"
    try:
        thread = threading.Thread(target=partial(_log.critical, text, reason=reason), daemon=True)
        thread.start()
        thread.join(LAST_LINE_SECONDS)
        faulthandler.dump_traceback(2)
    finally:
        os._exit(1)
