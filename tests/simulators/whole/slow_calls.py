"""Pauses of a node as slow calls into its state machine: the watchdog's part, without a thread."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from attrs import define

from raft.core.messages import Message
from raft.node.service import RaftService
from raft.node.watchdog.calls import Call
from tests.simulators.whole.process import Process


@define(eq=False)
class SimulatedWatchdog:
    """Calls the node's watcher while its process is paused, and when it resumes."""

    service: RaftService
    process: Process
    _began_at: float | None = None

    def watch(self) -> None:
        """Take each pause of the process from here on for a slow call."""
        self.process.paused, self.process.resuming = self._begin, self._end
        network: Any = self.service.components.network

        def send(peer: str, message: Message) -> None:
            # Simulated sockets have no buffers that a thread would have to work around.
            network.gathers = True
            network.send(peer, message)
            network.flush()

        network.stalled = SimpleNamespace(send=send, report=len, flush=bool, end=bool)

    def _begin(self) -> None:
        if self.service.serves:
            self._began_at = self.process.seconds()
            self._look_later(self._began_at)

    def _look_later(self, began_at: float) -> None:
        seconds = self.service.components.health.slow_calls.interval_seconds
        self.process.timeline.after(seconds, self.process.enter, self._look, began_at)

    def _look(self, began_at: float) -> None:
        if began_at == self._began_at:
            self.service.components.health.slow_calls.call_lasts(self._call(began_at))
            self._look_later(began_at)

    def _end(self) -> None:
        began_at, self._began_at = self._began_at, None
        if began_at is not None:
            self.process.enter(
                self.service.components.health.slow_calls.call_ended, self._call(began_at)
            )

    def _call(self, began_at: float) -> Call:
        replica = self.service.replica
        return Call(replica, "query", replica.last_applied, self.process.seconds() - began_at)
