"""Bootstrap of a data directory whose file derives another cluster's id [RULES M8].

The id of a cluster that is founded by files follows from their lines: its name, its first members
and their addresses. An operator who edits such a line derives another id. Two things may have
happened before:

- The server has voted, or holds an entry of a leader. The directory tells the cluster, and the
  file's members found nothing.
- It holds no more than founding wrote. No vote and no entry of it counts anywhere, so it founds
  again from the file, as with an empty directory.
"""

from __future__ import annotations

import os
import re
from typing import Final

from raft.core.founding import FOUNDING_TERM
from raft.errors import StorageDamaged
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.storage.files import Files
from raft.storage.readonly import ReadOnlyFiles
from raft.storage.wal.recovery import Recovery
from raft.storage.wal.segments import number_of

KNOWN_NAMES: Final = {"identity", "lock", "lives", "peer-lives", "held-room", "machine"}
"""The files beside the log after the first start. A snapshot, a repair or any other file tells of a
longer history."""
MOST_SEGMENTS: Final = 2
"""Founding fills a part of the first segment, and the next one is prepared."""
_DERIVED: Final = re.compile(r"[0-9a-f]{32}")


def is_derived(cluster_id: str) -> bool:
    """Tell whether an id was derived from the lines of a file, as `NodeConfig.cluster_id` is."""
    return _DERIVED.fullmatch(cluster_id) is not None


def forget_founding(files: Files, directory: str, incarnation: str) -> bool:
    """Remove a log that holds no more than founding wrote; tell whether there is none. Blocks.

    The caller holds the directory's lock. A crash in between leaves such a log, or none.
    """
    names = [name for name in files.names(directory) if not name.endswith(".tmp")]
    segments = [name for name in names if number_of(name) is not None]
    if {*names} - {*segments} - KNOWN_NAMES or len(segments) > MOST_SEGMENTS:
        return False
    if segments and not _is_founding_only(files, directory, incarnation):
        return False
    # The last one first, so that a crash leaves no log without its first segment.
    for name in reversed(segments):
        files.unlink(os.path.join(directory, name))
    files.sync_directory(directory)
    return True


def _is_founding_only(files: Files, directory: str, incarnation: str) -> bool:
    owner = int(incarnation, 16)
    recovery = Recovery(ReadOnlyFiles(files), directory, SEGMENT_SIZE_BYTES, owner)
    try:
        recovery.run().close()
    except StorageDamaged:
        # The start reads it again, and reports the damage.
        return False
    segment_index, state = recovery.segment_index, recovery.segment_index.hard_state
    is_unheard = (
        segment_index.first == 1 and segment_index.next_index <= 2 and state.voted_for is None
    )
    return is_unheard and state.current_term <= FOUNDING_TERM
