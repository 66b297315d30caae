"""Marker files: small files with one line of text, whose loss does no harm to the data.

Format:

A marker file is one line of ASCII. One that is missing or cannot be read counts as empty.

    new-cluster  while the cluster has no first version or schema, and only this code has run it:
                 the release, the state machine's newest version, and the id of the last start
    upgrades     `manual`, if the node took that setting over when it joined
    last-backup  when the last complete backup from this node was taken, in seconds since 1970
    disputed     the entry at which the digests differ, until a majority agrees again
    state-machine  a JSON array: `built-in`, `class` or `hand-written`; the `machine_name`; the name
                 of a hand-written class; and whether it has accepted a command. Or `any`, which
                 lets the next start run any state machine
    filled       a JSON array: the index of a checked snapshot; the digest of its code; the
                 attributes whose items it brings back; its columns or null; the digest of the code
                 that has last counted a later state; and its columns or null. The last three may be
                 missing. `Columns` in `raft/replica/check/columns.py` describes the columns
    kept-log     a JSON array, from a failed check of a snapshot until the next snapshot: the
                 digest of the code that was last checked, and what is wrong with it or ""
    engine       this node's version of SQLite, and two indexes; see `raft.node.upgrades.engines`
    cluster-name  `node.cluster` at the last start
    addresses    the SHA-256, in hex, of the node's peer address, a space and its client address,
                 as last confirmed; or `moved`, while new ones are not confirmed
"""

from __future__ import annotations

import contextlib
import os
from typing import Final

from raft.storage.directory.reserved_space import replace_in_reserved_space
from raft.storage.files import Files, read_file, replace_file

NEW_CLUSTER: Final = "new-cluster"
LAST_BACKUP: Final = "last-backup"
ADDRESSES: Final = "addresses"
UPGRADES: Final = "upgrades"
DISPUTED: Final = "disputed"
STATE_MACHINE: Final = "state-machine"
FILLED: Final = "filled"
KEPT_LOG: Final = "kept-log"
ENGINE: Final = "engine"
CLUSTER_NAME: Final = "cluster-name"

_MOST_BYTES: Final = 1024


def read_marker(files: Files, path: str, name: str) -> str:
    """Return the marker file `name` of the directory `path`, or "". Blocks."""
    most_bytes = None if name in (FILLED, KEPT_LOG) else _MOST_BYTES
    try:
        content = read_file(files, os.path.join(path, name), most_bytes) or b""
    except OSError:
        return ""
    return content.decode("ascii", "replace").strip()


def write_marker(files: Files, path: str, name: str, text: str) -> None:
    """Replace the file `name`, or remove it if `text` is empty. It blocks, and ignores errors."""
    with contextlib.suppress(OSError):
        if text:
            # A log that is kept may have filled the disk.
            replace = replace_in_reserved_space if name == KEPT_LOG else replace_file
            replace(files, path, name, f"{text}\n".encode("ascii"))
        else:
            files.unlink(os.path.join(path, name))
            files.sync_directory(path)
