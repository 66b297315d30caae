"""Restoring a backup file that is on the node's own host."""

from __future__ import annotations

import secrets
from typing import Any

from raft.formats.backup_file import BackupReader, pieces, verify
from raft.node.rescue.backups import Backups
from raft.node.rescue.restorations import Restorations
from raft.replica.restoration import ID_BYTES, PIECE_BYTES


async def restore_file(
    backups: Backups, restorations: Restorations, path: str, timeout: float, replace: bool
) -> int:
    """See `RaftService.restore`."""
    call = backups.snapshots.threads.call
    keys = backups.context.settings.keys
    found: Any = await call(verify, path, keys)
    id = secrets.token_bytes(ID_BYTES)
    with BackupReader.open(path, keys) as reader:
        restorations.begin(id, reader.meta_bytes, replace)
        offset, content = 0, pieces(reader, PIECE_BYTES)
        while True:
            piece: Any = await call(next, content, b"")
            if not piece:
                break
            await restorations.piece(id, offset, piece, timeout)
            offset += len(piece)
    return await restorations.end(id, found.size_bytes, found.digest, timeout)
