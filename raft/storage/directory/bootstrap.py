"""Bootstrapping again after an edit of the configuration file changed the cluster id [RULES M8].

The id of a cluster that is bootstrapped from configuration files is derived from the cluster's
name, its initial members and their addresses. Editing any of them yields another id. What happens
then depends on the data directory:

- If the node has voted, or holds an entry from a leader, the directory determines the cluster, and
  the members in the file bootstrap nothing.
- If it holds only what the bootstrap wrote, nobody depends on its votes or entries. The node
  bootstraps again from the file, as if the directory were empty.
"""

from __future__ import annotations

import os
import re
from typing import Final

from raft.core.bootstrap import BOOTSTRAP_TERM
from raft.errors import StorageDamaged
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.storage.directory.marker_files import ADDRESSES, NEW_CLUSTER, STATE_MACHINE, UPGRADES
from raft.storage.files import Files
from raft.storage.readonly import ReadOnlyFiles
from raft.storage.wal.recovery import LogRecovery
from raft.storage.wal.segments import number_of

KNOWN_NAMES: Final = {
    *("identity", "lock", "lives", "peer-lives", "held-room", "database-room", "machine"),
    *(ADDRESSES, NEW_CLUSTER, STATE_MACHINE, UPGRADES),
}
"""The files that exist beside the log after the first start.

Any other file, such as a snapshot, shows that the node has a longer history.
"""
MOST_SEGMENTS: Final = 2
"""The bootstrap writes to the first segment, and the second one is preallocated."""
_DERIVED: Final = re.compile(r"[0-9a-f]{32}")


def is_derived(cluster_id: str) -> bool:
    """Return whether an id has the form of those that `NodeConfig.cluster_id` derives."""
    return _DERIVED.fullmatch(cluster_id) is not None


def discard_bootstrap_log(files: Files, directory: str, incarnation: str) -> bool:
    """Delete the log if it holds only the bootstrap; return whether no log is left. Blocks.

    The caller must hold the directory's lock. A crash leaves either such a log or none.
    """
    names = [name for name in files.names(directory) if not name.endswith(".tmp")]
    segments = [name for name in names if number_of(name) is not None]
    if {*names} - {*segments} - KNOWN_NAMES or len(segments) > MOST_SEGMENTS:
        return False
    if segments and not _holds_only_bootstrap(files, directory, incarnation):
        return False
    # Delete the newest first, so that a crash never leaves a log without its first segment.
    for name in reversed(segments):
        files.unlink(os.path.join(directory, name))
    files.sync_directory(directory)
    return True


def _holds_only_bootstrap(files: Files, directory: str, incarnation: str) -> bool:
    owner = int(incarnation, 16)
    recovery = LogRecovery(ReadOnlyFiles(files), directory, SEGMENT_SIZE_BYTES, owner)
    try:
        recovery.run().close()
    except StorageDamaged:
        # Startup reads the log again, and reports the damage then.
        return False
    segment_index, state = recovery.segment_index, recovery.segment_index.hard_state
    is_unheard = (
        segment_index.first == 1 and segment_index.next_index <= 2 and state.voted_for is None
    )
    return is_unheard and state.current_term <= BOOTSTRAP_TERM
