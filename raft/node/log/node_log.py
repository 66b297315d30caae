"""What one node has of its log beside the core's: record bytes, in memory and on their way."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial

from attrs import define

from raft.core import outputs as out
from raft.formats.records import Record, decode
from raft.interfaces import Recovered
from raft.node.context import NodeContext
from raft.node.log.cached_records import RecordCache
from raft.node.log.record_encoding import RecordEncoding
from raft.node.log.saves import Saves

_RANGES = (out.Proposed, out.Replicated)

Commands = Callable[[int], tuple[list[bytes], int]]
"""Returns the commands of a proposal, by its number, and the kind of their entries."""


@define(eq=False)
class NodeLog:
    """The records of one node.

    Attributes:
        cache: the recent ones; what is older is read from storage.
        encoding: makes them, and keeps the cluster's time.
        saves: what is on its way to the disk.
    """

    context: NodeContext
    cache: RecordCache
    encoding: RecordEncoding
    saves: Saves
    _oldest: tuple[int, int] = (0, 0)
    """The index of the log's first entry, and the cluster's time as of that."""

    @classmethod
    def recovered(cls, context: NodeContext, found: Recovered) -> NodeLog:
        """Go on from what storage `found`."""
        cache = RecordCache(context.settings.bounds.cache_bytes, context.storage.read)
        cache.restart_after(context.server.log.last_index)
        context.replica.restorations.read = cache.slice
        time_us = max(found.last_time_us, found.snapshot.time_us if found.snapshot else 0)
        encoding = RecordEncoding(context.clock, partial(secrets.token_bytes, 16), time_us)
        encoding.skips.named.update(found.skips)
        return cls(context, cache, encoding, Saves(context))

    def record(self, index: int) -> Record:
        """Return the record of entry `index`.

        Raises:
            KeyError: it is compacted away, or not saved yet.
        """
        _, records = self.cache.slice(index, index + 1, 1)
        return next(decode(records))

    def truncate(self, start: int) -> None:
        """Drop the entries from `start` on: others take their place."""
        self.cache.truncate(start)
        self.encoding.skips.truncated(start)

    def save(self, save: out.Save, commands: Commands) -> None:
        """Make records of the entries that the core has appended, and prepare their save."""
        chunks, start, end = [], 0, 0
        for entry in save.append:
            if isinstance(entry, _RANGES):
                start, end = start or entry.start, entry.end
            else:
                start, end = start or entry.index, entry.index + 1
            if type(entry) is out.Proposed:
                chunks.append(self.encoding.records_of(entry, *commands(entry.request)))
            else:
                chunks.append(self.encoding.records_of(entry, []))
        records = b"".join(chunks)
        if chunks:
            self.cache.append(start, end, records)
        self.saves.save(save, start, end, records)

    @property
    def oldest_age_seconds(self) -> float:
        """The age of the oldest entry, by the cluster's time; 0 without one.

        A server that was away for less than that needs no snapshot.
        """
        log, now_us = self.context.server.log, self.context.replica.last_time_us
        if log.first_index > log.last_index:
            return 0.0
        if self._oldest[0] != log.first_index:
            try:
                self._oldest = log.first_index, self.record(log.first_index).time_us
            except KeyError:
                # It is not saved yet, so it is no older than a moment.
                return 0.0
        return max(0, now_us - self._oldest[1]) / 1_000_000
