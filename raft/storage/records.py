"""The former path of `raft.formats.records`, which is kept for existing programs."""

from __future__ import annotations

from raft.formats.records import *  # noqa: F403
