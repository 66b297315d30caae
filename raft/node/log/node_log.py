"""Holds the bytes of the log's entries. The core keeps only their metadata, such as terms."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from pathlib import Path

from attrs import define
from twisted.logger import Logger

from raft.core import outputs as out
from raft.errors import StorageDamaged
from raft.formats.records import Record, decode
from raft.interfaces import Recovered
from raft.node.context import NodeContext
from raft.node.log.cached_records import RecordCache
from raft.node.log.record_encoding import RecordEncoding
from raft.node.log.saves import Saves

_log = Logger()

_RANGES = (out.Proposed, out.Replicated)

Commands = Callable[[int], tuple[list[bytes], int]]
"""Given a proposal's request number, returns its commands and the kind of their entries."""


@define(eq=False, repr=False)
class NodeLog:
    """The log records of one node.

    Attributes:
        cache: the recent records. Older ones are read from storage.
        encoding: encodes and verifies records, and keeps the cluster time.
        saves: the writes to storage that are in flight.
    """

    context: NodeContext
    cache: RecordCache
    encoding: RecordEncoding
    saves: Saves
    damaged_end: int = 0
    """The end of the last range of entries that could not be read, or 0."""
    damaged_path: str = ""
    """The file of those entries."""
    _oldest: tuple[int, int] = (0, 0)
    """The index of the log's first entry, and that entry's cluster time in microseconds."""

    @classmethod
    def recovered(
        cls, context: NodeContext, found: Recovered, date: Callable[[], float]
    ) -> NodeLog:
        """Return the log of a node that resumes from `found`. `date` returns the wall clock."""
        cache = RecordCache(context.settings.bounds.cache_bytes, context.storage.read)
        cache.restart_after(context.server.log.last_index)
        context.replica.restorations.read = cache.slice
        time_us = max(found.last_time_us, found.snapshot.time_us if found.snapshot else 0)
        encoding = RecordEncoding(context.clock, partial(secrets.token_bytes, 16), date, time_us)
        encoding.skips.named.update(found.skips)
        return cls(context, cache, encoding, Saves(context))

    @property
    def is_damaged(self) -> bool:
        """Whether the log still has entries that were found damaged."""
        return self.damaged_end > self.context.server.log.first_index

    @property
    def has_damaged_file(self) -> bool:
        """Whether a start would meet damage. A segment outlives the compaction of its entries."""
        return self.is_damaged or bool(self.damaged_path and Path(self.damaged_path).exists())

    def found_damage(self, error: StorageDamaged, end: int) -> None:
        """Record that entries below `end` could not be read, and log it the first time."""
        if error.path != self.damaged_path:
            _log.critical(
                "The log is damaged in {path}, so a node that needs those entries cannot catch "
                "up from this one. This node continues, and transfers the leadership if "
                "another voter has them. Do not restart it before you have read the remedy in "
                "raft status",
                path=error.path,
            )
        self.damaged_end = max(self.damaged_end, end)
        self.damaged_path = error.path

    def record(self, index: int) -> Record:
        """Return the record of entry `index`.

        Raises:
            KeyError: the entry has been compacted, or is neither cached nor saved.
        """
        try:
            _, records = self.cache.slice(index, index + 1, 1)
        except StorageDamaged as error:
            self.found_damage(error, index + 1)
            raise
        return next(decode(records))

    def truncate(self, start: int) -> None:
        """Drop the entries from `start` on, because another leader's entries replace them."""
        self.cache.truncate(start)
        self.encoding.skips.truncated(start)

    def save(self, save: out.Save, commands: Commands) -> None:
        """Encode and cache the entries that the core has appended, and prepare their save.

        Nothing is written until `saves.submit` is called.
        """
        chunks, start, end = [], 0, 0
        for entry in save.append:
            if isinstance(entry, _RANGES):
                start, end = start or entry.start, entry.end
            else:
                start, end = start or entry.index, entry.index + 1
            if type(entry) is out.Proposed:
                payloads, kind = commands(entry.request)
                chunks.append(self.encoding.records_of(entry, payloads, kind))
            else:
                chunks.append(self.encoding.records_of(entry, []))
        records = b"".join(chunks)
        if chunks:
            self.cache.append(start, end, records)
        self.saves.save(save, start, end, records)

    @property
    def oldest_age_seconds(self) -> float:
        """The age of the oldest entry in cluster time, or 0 if the log is empty.

        A node that was down for less than this time can catch up without a snapshot.
        """
        log, now_us = self.context.server.log, self.context.replica.last_time_us
        if log.first_index > log.last_index:
            return 0.0
        if self._oldest[0] != log.first_index:
            try:
                self._oldest = log.first_index, self.record(log.first_index).time_us
            except (KeyError, StorageDamaged):
                # The entry was appended just now and is not saved yet, or its age is unknown.
                return 0.0
        return max(0, now_us - self._oldest[1]) / 1_000_000
