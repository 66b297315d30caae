"""Keeps a node from answering local reads before it has had the cluster's state.

A local read may be stale, but an empty or half-built state would say that old data does not exist.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from attrs import define

from raft.errors import NotAppended, RaftError
from raft.node.context import NodeContext
from raft.node.requests.reads import NO_STATE, ReadBatch
from raft.transport.peer.network import PeerNetwork


@define(eq=False)
class LocalState:
    """Decides whether a node may answer a read from its own state alone.

    Attributes:
        age_seconds: returns the time since the state was known to be current, or infinity.
    """

    context: NodeContext
    network: PeerNetwork
    age_seconds: Callable[[], float]
    _has_had_state: bool = False

    def may_answer(self) -> bool:
        """Return whether the node has had the cluster's state, and is not refused by it."""
        return self.has_had_state() and not self._is_refused()

    def has_had_state(self) -> bool:
        """Return whether the node has ever had all that the cluster had committed at some time."""
        if self._has_had_state:
            return True
        context = self.context
        # After a restart, the evidence is an applied configuration that names this data directory.
        # The leader appends that only once it has met the directory.
        # An earlier one counts too, since a removed node keeps its state.
        replica, logged = context.replica, context.server.log.configurations
        applied = [replica.configuration, *(it for at, it in logged if at <= replica.last_applied)]
        own = filter(None, (each.member(context.id) for each in applied))
        is_named = any(each.incarnation == context.identity.incarnation for each in own)
        self._has_had_state = is_named or self.age_seconds() < math.inf
        return self._has_had_state

    def _is_refused(self) -> bool:
        # One member's refusal does not count while the leader accepts this node.
        return self.context.server.leader_id is None and self.network.stale_refusal() is not None

    def refusal(self, batch: ReadBatch) -> RaftError | None:
        """Return the error for a local read, or None if it may be queued.

        A client need not wait for the first state, because it can ask another node.
        """
        context = self.context
        # The queue refuses the last two cases with their own reasons.
        if self.may_answer() or context.settings.hold or not context.turns.is_open:
            return None
        if self._is_refused():
            return NotAppended(
                f"the cluster refuses {context.id}, because it has run without that data "
                "directory; ask another node, and see `raft status`"
            )
        is_remote = batch.caller is not None
        return NotAppended(f"{context.id} {NO_STATE}; ask another node") if is_remote else None
