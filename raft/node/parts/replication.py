"""The log, the requests that wait for it, and the snapshots that replace it.

A real node and a node of a `SimCluster` both build their main loop from this.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from twisted.internet.defer import Deferred

from raft.core import outputs as out
from raft.core.messages import Message
from raft.interfaces import Recovered
from raft.node.context import NodeContext
from raft.node.log.node_log import NodeLog
from raft.node.requests.pending import PendingRequests
from raft.node.requests.staleness import Staleness
from raft.node.snapshots.checking import Checking
from raft.node.snapshots.policy import SnapshotPolicy
from raft.node.snapshots.restart import RestartSnapshot
from raft.node.snapshots.snapshots import Snapshots, Threads
from raft.node.turn.applying import Applying
from raft.node.turn.turn import Turn
from raft.node.upgrades.apply_limit import ApplyLimit
from raft.replica.replica import Executed

MakeChecking = Callable[[SnapshotPolicy, Callable[..., Deferred[Any]]], Checking]
"""Creates the check of snapshots, from the policy and the function that calls in a thread."""


def _nothing(*_: object) -> None:
    pass


class Replication:
    """The components that a `Turn` works on."""

    def __init__(
        self,
        context: NodeContext,
        recovered: Recovered,
        date: Callable[[], float],
        restart: RestartSnapshot | None = None,
        make_checking: MakeChecking | None = None,
    ) -> None:
        """Resume from `recovered`. `date` returns the wall clock."""
        self._context = context
        self.log = NodeLog.recovered(context, recovered, date)
        self.pending = PendingRequests(context)
        policy = SnapshotPolicy(context.settings.bounds, recovered.snapshot_bytes)
        if restart is not None:
            # The restore is the only sign yet of how long a snapshot of this state takes.
            policy.limit_replay(context.server, restart.restore_seconds, 0)
        threads = Threads(context.reactor)
        self.snapshots = Snapshots(
            context,
            self.log,
            self.pending,
            policy,
            threads,
            restart,
            checking=None if make_checking is None else make_checking(policy, threads.call),
            machine_version=recovered.snapshot.machine_version if recovered.snapshot else 0,
        )
        self.staleness = Staleness()
        self.apply_limit = ApplyLimit(context, self.log.encoding.skips)

    def age_seconds(self) -> float:
        """Return the seconds since the state was last known to be current, or infinity."""
        context = self._context
        return self.staleness.age_seconds(context.server, context.replica, context.clock())

    def new_turn(
        self,
        *,
        changed: Callable[[out.Change], None],
        turned: Callable[[], None],
        failed: Callable[[BaseException], None],
        flush: Callable[[], None] = _nothing,
        heard: Callable[[str, Message], None] = _nothing,
        stalled: Callable[[float], object] = _nothing,
        checksum_requested: Callable[[], object] = _nothing,
        waiting_queries: Collection[object] = (),
        unreported: Sequence[Executed] = (),
        observed_count: Callable[[], int] = lambda: 1,
        applied_by_peers: Callable[[], int] = lambda: 0,
    ) -> Turn:
        """Return the main loop. See `Turn` and `Applying`; the defaults suit a simulation."""
        shared = self._context, self.log, self.pending, self.snapshots, self.staleness
        applying = Applying(
            *shared,
            self.apply_limit,
            checksum_requested,
            waiting_queries,
            unreported,
            observed_count,
            applied_by_peers,
        )
        return Turn(*shared, applying, changed, turned, flush, failed, heard, stalled)
