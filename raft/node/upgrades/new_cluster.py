"""Whether a cluster is new, and so begins with this release's behaviour despite manual upgrades.

Manual upgrades keep a cluster usable for its old release. A new cluster has none. A node takes
its cluster for new if it starts without a leader's entry, and records that in its data directory.
It stops doing so, for ever, when

- the cluster has its first version and schema, or its state was replaced by a copy,
- other code has been started from that directory, or
- it meets a member that has other code, or does not take the cluster for new.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from attrs import define

from raft.core import bootstrap
from raft.node.context import NodeContext
from raft.transport.handshake import Handshake


@define(eq=False)
class NewCluster:
    """Tracks whether the cluster is new [RULES U1].

    Attributes:
        store: replaces the marker file in the data directory, or removes it if given "".
        is_new: whether the cluster is new, as of the last `update`.
    """

    context: NodeContext
    store: Callable[[str], None]
    is_new: bool = False

    def begin(self, stored: str) -> None:
        """Decide at a start, from the `stored` marker file, and record the result for the next."""
        starts = self.context.identity.start_history.names
        was_new = len(starts) > 1 and stored == self._marker(starts[1])
        is_empty = not bootstrap.has_history(self.context.server)
        self.is_new = (was_new or is_empty) and not self._has_begun
        if self.is_new or stored:
            self.store(self._marker(starts[0]) if self.is_new else "")

    def _marker(self, start: str) -> str:
        # A start that does not renew the marker file makes it invalid.
        identity = self.context.identity
        return f"{identity.release} {identity.versions[1]} {start}"

    @property
    def _has_begun(self) -> bool:
        replica = self.context.replica
        # A restored backup may be from an old release, and so may another node's snapshot of it.
        if replica.revived_index or replica.copied_index:
            return True
        has_schema = replica.class_machine is None or bool(replica.class_machine.active_schema)
        return has_schema and replica.versions.active >= replica.versions.newest

    def update(self, members: Iterable[Handshake]) -> None:
        """End the cluster's time as a new one if the state or a connected member shows that."""
        own = self.context.identity
        fitting = True, own.release, own.versions[1]
        if self._has_begun or any(
            (each.new_cluster, each.release, each.versions[1]) != fitting for each in members
        ):
            self.is_new = False
            self.store("")
