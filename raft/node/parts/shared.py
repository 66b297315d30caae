"""What the start of a node has opened and recovered, and all parts are built from."""

from __future__ import annotations

from attrs import frozen

from raft.interfaces import Recovered
from raft.node.context import NodeContext
from raft.node.integrity.start_replay import StartReplay
from raft.node.parts.basics import Basics
from raft.node.parts.replication import Replication
from raft.node.reports import Reports
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.starts import PeerStartHistories
from raft.storage.repair.execution import Repair
from raft.transport.peer.network import PeerNetwork
from raft.transport.tls.node_side import NodeTls


@frozen(eq=False, repr=False)
class Shared:
    """The result of `raft.node.assembly.recover_node`.

    Attributes:
        plain_files: the paths that the start could not encrypt.
        recovered: what was found in the storage.
        repair: the repair of the log that is in progress, or None.
        replay: the replay of the log, which has yet to run.
        peer_starts: the start histories of the peers, as the directory has them.
    """

    basics: Basics
    directory: DataDirectory
    plain_files: list[str]
    recovered: Recovered
    repair: Repair | None
    replay: StartReplay
    peer_starts: PeerStartHistories
    tls: NodeTls | None
    network: PeerNetwork
    context: NodeContext
    replication: Replication
    reports: Reports
