"""A replica's digest at one entry, as `raft.storage.directory.saved_digest` stores it."""

from __future__ import annotations

from typing import NamedTuple


class SavedDigest(NamedTuple):
    """The digests after applying the log up to `last_index`; see `raft.replica.digest`."""

    last_index: int
    term: int
    skipped_count: int
    origin: int
    digest: bytes
    effects_origin: int
    effects: bytes

    def contradicts(self, other: SavedDigest) -> bool:
        """Return whether two saved digests of one entry show that the states differ.

        Digests that started at different entries (`origin`) cannot be compared, and contradict
        nothing.
        """
        return (self.origin == other.origin and self.digest != other.digest) or (
            self.effects_origin == other.effects_origin and self.effects != other.effects
        )
