"""Steps that the tests of backups share."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from raft.client import RaftClient
from raft.formats.backup_file import (
    BackupMeta,
    BackupWriter,
    encode_meta,
)
from raft.node.service import RaftService
from raft.transport.ports import address_of
from tests.node.running import Nodes

META = BackupMeta("demo-1", 5, 2, 7_000_000, "kv", 1, "a", 1_700_000_000)


def written(path: Path, *chunks: bytes) -> Path:
    writer = BackupWriter.open(str(path), encode_meta(META))
    for chunk in chunks:
        writer.write(chunk)
    writer.commit()
    return path


@pytest.fixture
def nodes(tmp_path: Path) -> Any:
    return Nodes(tmp_path)


def client_of(*nodes: RaftService) -> RaftClient:
    return RaftClient([address_of(node.client_port) for node in nodes if node.client_port])
