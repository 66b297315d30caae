"""The part of a node that monitors it; see `raft.node.health`."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from raft.node.frontend.forwarding import Forwarder
from raft.node.health.client_port import ClientPortCheck
from raft.node.health.closed_port import ClosedPorts
from raft.node.health.idle_time import IdleTime
from raft.node.health.log_repair import LogRepair
from raft.node.health.lost_directory import DirectoryWatch
from raft.node.health.measurements import Measurements
from raft.node.health.memory import Memory
from raft.node.health.outages import Outages
from raft.node.health.slow_calls import SlowCalls
from raft.node.health.slowness import SlownessWatch
from raft.node.health.space import Space
from raft.node.health.voter_links import VoterLinks
from raft.node.parts.shared import Shared
from raft.transport.server.listener import ClientListener


class Health:
    """Measures the node, and detects whether its clients are served.

    Attributes:
        outages: determines whether writes and reads work.
        links: finds the voters with which this node is not connected.
        idle_time: carries the time of an idle leader over to the next one.
        tls_condition: returns the fields of the node's `Condition` that concern its certificates.
    """

    def __init__(self, shared: Shared, listener: ClientListener, forwarder: Forwarder) -> None:
        """Start nothing yet."""
        context, reports, tls = shared.context, shared.reports, shared.tls
        log, pending = shared.replication.log, shared.replication.pending
        self.log_repair = LogRepair(context.reactor, shared.directory, shared.repair)
        self.directory_watch = DirectoryWatch(context)
        self.slowness = SlownessWatch(context, shared.basics.serving, log.saves.waiting)
        self.slow_calls = SlowCalls(context, shared.network, self.slowness, reports)
        client_port = ClientPortCheck(
            context,
            listener.counters,
            lambda: listener.counters.connected + listener.over_limit_count,
            lambda: forwarder.failed_dials,
            lambda: forwarder.leader_address,
            tls,
        )
        has_expired = bool if tls is None else tls.has_expired
        closed_ports = ClosedPorts(context, reports, client_port.dial)
        self.outages = Outages(
            context, pending, reports, client_port, closed_ports, has_expired, log
        )
        # An application's own storage may measure nothing.
        syncs: Callable[[], Any] = partial(getattr, context.storage, "sync_seconds", deque())
        self.measurements = Measurements(pending.writes.commit_seconds, syncs, log.saves.sizes)
        self.links = VoterLinks(context, reports)
        self.memory = Memory(context, pending, reports.quotas)
        self.space = Space(context, shared.replication.snapshots.policy)
        self.idle_time = IdleTime(context, log.encoding, reports)
        self.tls_condition: Callable[[], dict[str, Any]] = dict if tls is None else tls.condition

    def run_checks(self) -> None:
        """Keep the size limit of the state current."""
        self.memory.update()

    def stop(self) -> None:
        """Leave the watchdog, and abort the checks that are in progress."""
        self.slow_calls.stop()
        self.log_repair.stop()
        self.outages.client_port.stop()
        self.outages.closed_ports.stop()
