"""The part of a node that switches to new code; see `raft.node.upgrades`."""

from __future__ import annotations

from functools import partial

from raft.node.integrity.divergence import DivergenceWatch
from raft.node.parts.shared import Shared
from raft.node.upgrades.inheritance import InheritedUpgrades
from raft.node.upgrades.machine_versions import MachineVersions
from raft.node.upgrades.new_cluster import NewCluster
from raft.node.upgrades.policy import UpgradePolicy
from raft.node.upgrades.skipping import Skipping
from raft.storage.directory.marker_files import NEW_CLUSTER, UPGRADES


class Upgrades:
    """Decides when the cluster switches to a new version. It has no timer, and so no `stop`."""

    def __init__(self, shared: Shared, divergence: DivergenceWatch) -> None:
        """Take part in the appending of writes."""
        context, network, basics = shared.context, shared.network, shared.basics
        self._directory = directory = shared.directory
        pending = shared.replication.pending
        new_cluster = NewCluster(context, partial(directory.write_marker, NEW_CLUSTER))
        inherited = InheritedUpgrades(context, partial(directory.write_marker, UPGRADES))
        self.policy = UpgradePolicy(
            context, network, basics.waiters, divergence, new_cluster, inherited
        )
        self.versions = MachineVersions(context, pending, network, self.policy)
        self.skipping = Skipping(context, basics.serving, shared.replication.log, pending)
        # Cycle: a switch is appended through `pending`, and must precede the writes queued there.
        pending.check_first_schema = self.policy.check_first_schema
        pending.first_switch = self.versions.first_switch
        if context.replica.resolved.screens_commands:
            pending.screen = self.versions.screen

    def begin(self) -> None:
        """Resume from the directory's marker files, once this start has been recorded."""
        self.policy.new_cluster.begin(self._directory.read_marker(NEW_CLUSTER))
        self.policy.inherited.begin(self._directory.read_marker(UPGRADES))

    def run_checks(self) -> None:
        """On the leader, check the versions of new members and append a due switch."""
        self.versions.update()
