"""A replacement for the background thread of the asyncio and blocking APIs, on a simulated host.

No thread is started. Instead, the caller that waits for a call advances simulated time. A blocking
call from the test's own thread advances it at full speed, because nothing else can happen
meanwhile. A task or another thread may be a worker that waits throughout the test, so it advances
time no faster than the real clock.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from typing import Any, Final

from raft.bridge.thread import Call, ReactorThread
from raft.testing.cluster.hosts import SimulatedHost
from raft.testing.cluster.world import NeverHappened

WAIT_SECONDS: Final = 60.0
STEP_SECONDS: Final = 0.02
"""The simulated time per step. A call that needs only a few round trips ends within one step."""


class SimulatedThread(ReactorThread):
    """Runs the calls of one client on its simulated host."""

    def __init__(self, host: SimulatedHost, test_thread: int) -> None:
        super().__init__(host)
        self._host, self._network, self._test_thread = host, host.network, test_thread
        self._waiting: dict[Call[Any], threading.Event] = {}

    @property
    def is_running_here(self) -> bool:
        """See `ReactorThread`."""
        return self._network.calling_thread == threading.get_ident()

    def submit(self, function: Callable[[], object]) -> None:
        """See `ReactorThread`."""
        self._host.callLater(0, function)

    def begin(self, call: Call[Any]) -> None:
        """Start a call and advance time until it ends. An asyncio call does so from its loop."""
        ended = self._waiting[call] = threading.Event()
        self.submit(call.start)
        if call.future is not None:
            loop = call.future.get_loop()
            loop.call_soon(self._step_in_loop, call, call.future, self._network.now + STEP_SECONDS)
        elif threading.get_ident() != self._test_thread:
            end = self._network.now + STEP_SECONDS
            while not ended.is_set():
                self._step(call, end)
                # As for tasks, the steps of concurrent threads must not add up.
                end = self._network.now + STEP_SECONDS
                ended.wait(STEP_SECONDS)
        elif not self._let_pass(call, WAIT_SECONDS):
            raise NeverHappened(
                f"the call did not finish within {WAIT_SECONDS:g} s of simulated time"
            )

    def finish(self, call: Call[Any]) -> None:
        """See `ReactorThread`."""
        super().finish(call)
        self._deliver()
        if (ended := self._waiting.pop(call, None)) is not None:
            ended.set()

    def _step_in_loop(self, call: Call[Any], future: asyncio.Future[None], end: float) -> None:
        if future.done():
            return
        try:
            self._step(call, end)
        except Exception as error:
            future.set_exception(error)
        if call in self._waiting:
            # Compute the target time now, so that the steps of concurrent tasks do not add up.
            end = self._network.now + STEP_SECONDS
            future.get_loop().call_later(STEP_SECONDS, self._step_in_loop, call, future, end)

    def _step(self, call: Call[Any], end: float) -> None:
        """Advance time to `end`, unless another thread is already advancing it."""
        if self._network.mutex.acquire(blocking=False):
            try:
                self._let_pass(call, end - self._network.now)
            finally:
                self._network.mutex.release()

    def _let_pass(self, call: Call[Any], seconds: float) -> bool:
        """Advance time by up to `seconds`, and return whether the call has ended."""
        self._network.run(seconds, lambda: call not in self._waiting or not self._host.is_alive)
        if call in self._waiting and not self._host.is_alive:
            # This is not a `RaftError`, so that it also stops a worker that retries.
            call.give_up(NeverHappened("the client has crashed, or its cluster is closed"))
        return call not in self._waiting
