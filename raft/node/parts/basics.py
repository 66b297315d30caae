"""The components of a node that need no data directory, and so exist before its start."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from operator import call
from typing import Any

from raft.node.children import Children
from raft.node.context import Serving, TurnQueue
from raft.node.frontend.command_observers import CommandObservers
from raft.node.frontend.observers import Observers
from raft.node.integrity.code_digest import code_digest
from raft.node.requests.waiters import Waiters
from raft.node.settings import NodeSettings
from raft.node.watchdog.calls import MachineCalls, Watchdog
from raft.release import VERSION
from raft.replica import Replica
from raft.runtime.monotonic_reactor import MonotonicReactor


@cache
def _watchdog_of(_reactor: MonotonicReactor) -> Watchdog:
    """Return the one watchdog that all nodes of a reactor share."""
    return Watchdog()


class Basics:
    """What an application or a `NodeProcess` may use or set before the node starts."""

    owns_process = False
    """Whether the node may end its process, which only a `NodeProcess` allows."""
    has_default_machine = False
    """Whether the node runs the key-value store only because its file names no state machine."""
    machine_files = 2
    """The result of `machine_files` before the state machine was made, or the largest one."""
    config_file = ""
    """The absolute path of the configuration file, if the node has one."""
    start_obstacle: Callable[[list[str]], str] = staticmethod(lambda _: "")
    """Takes the ids of the needed keys, and returns why a start would fail, or "". It blocks."""
    bootstrap_record = ""
    """The path of the bootstrap record, if the configuration file has `[[members]]`."""
    machine_module = "raft"
    """The module of the application's class, whose package may log at the level INFO."""
    advertised_client_address = ""
    """`advertise.clients` of the configuration file, or else the port's address, if it is known."""

    def __init__(
        self,
        settings: NodeSettings,
        reactor: Any,
        clock: Callable[[], float],
        replica: Replica,
        release: str,
    ) -> None:
        """Open nothing. `release` is the `release_digest` of the state machine."""
        self.settings = settings
        self.reactor = reactor
        self.clock = clock
        self.replica = replica
        self.release = release
        is_real = isinstance(reactor, MonotonicReactor)
        watchdog = _watchdog_of(reactor) if is_real else Watchdog(has_thread=False)
        self.machine_calls = MachineCalls(replica, clock, watchdog)
        self.turns = TurnQueue(reactor)
        self.serving = Serving(self.turns, settings.timeout_seconds)
        self.waiters = Waiters(reactor)
        self.observers = Observers(settings.id, reactor)
        self.command_observers = CommandObservers(replica, self.turns)
        self.children = Children(reactor)
        # An on-disk state machine does not replay its log, and so has no restart snapshot.
        self.code = b"" if replica.is_on_disk else code_digest(replica.machine, VERSION)
        # This imports the extension, which twistd's user may be unable to do after `--uid`.
        machine = replica.class_machine
        self.extension_class = machine.extension_class() if machine else None

    def observer_error(self) -> str:
        """Describe a failing observer or `LeaderService`, or return ""."""
        return max(map(call, (self.command_observers.failure, *self.children.faults)))
