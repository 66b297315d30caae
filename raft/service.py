"""The documented import path of `RaftService`, which is defined in `raft.node.service`."""

from __future__ import annotations

from raft.node.service import RaftService

__all__ = ["RaftService"]
