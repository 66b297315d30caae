"""The part of a node that tracks the other nodes; see `raft.node.members`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raft.errors import (
    StorageFull,
)
from raft.node.encryption import ClusterEncryption
from raft.node.integrity.divergence import DivergenceWatch
from raft.node.members.bootstrap import BootstrapWatch
from raft.node.members.changes import Changes
from raft.node.members.cluster_records import ClusterRecords
from raft.node.members.connections import Connections
from raft.node.members.directory_checks import ClonedDirectories, KnownStarts
from raft.node.members.known_members import KnownMembers
from raft.node.members.newcomers import Newcomers
from raft.node.members.relocation import Relocation
from raft.node.parts.shared import Shared
from raft.node.recovery.restorations import holds_state
from raft.node.upgrades.machine_versions import MachineVersions
from raft.storage.directory import marker_files
from raft.storage.directory.starts import PeerStartHistories


class Membership:
    """Decides which nodes may connect and which are dialled, and changes the members."""

    def __init__(
        self,
        shared: Shared,
        divergence: DivergenceWatch,
        versions: MachineVersions,
        take_cluster_id: Callable[[str], None],
    ) -> None:
        """Call `take_cluster_id` when the node joins or bootstraps a cluster."""
        context, network, replication = shared.context, shared.network, shared.replication
        self._context, self._directory = context, shared.directory
        self.bootstrap = BootstrapWatch(context)
        self.records = ClusterRecords(context, shared.directory, shared.basics.bootstrap_record)
        self.clones = ClonedDirectories(context.clock, network)
        store = partial(shared.directory.write_marker, marker_files.ADDRESSES)
        self.relocation = Relocation(context, network, store)
        # Cycle: `Relocation` reads the context, through which every refusal finds its addresses.
        context.client_address = self.relocation.client_address

        said = {each.id: each.peer_address for each in context.settings.first_members}
        self.connections = Connections(context, network, said)
        self.encryption = ClusterEncryption(context, network, shared.directory)
        noted = shared.peer_starts
        self.members = KnownMembers(
            context,
            network,
            self.bootstrap,
            self.clones,
            KnownStarts(context, noted, dict(noted), self._note_peers),
            self.connections,
            (
                versions.rejection_reason,
                divergence.rejection_reason,
                self.encryption.rejection_reason,
            ),
            take_cluster_id,
        )
        self.changes = Changes(
            context,
            network,
            replication.pending.core,
            shared.basics.waiters,
            self.members.found,
            self.relocation.check_change,
        )
        has_state = partial(holds_state, context, replication.log)
        self.newcomers = Newcomers(context, shared.reports, divergence, has_state)
        context.server.awaits_fitness = True

    def _note_peers(self, peers: PeerStartHistories) -> None:
        """Durably record the start histories of the peers."""
        if self._context.check_directory_lost():
            raise StorageFull("the data directory was deleted or moved")
        self._directory.note_peers(peers)

    def run_checks(self) -> None:
        """Follow a change of the members or of their addresses."""
        self.members.update()
        self.relocation.update()
        self.records.update()

    def stop(self) -> None:
        """Cancel the timer of the bootstrap."""
        self.bootstrap.stop()
