"""Entries become records here, and records that arrive are checked here.

A leader's entries are encoded here, once. What arrives from a leader is verified here,
once, and summed up for the core while the bytes wait beside it.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Final, assert_never

from attrs import Factory, define

from raft.core import messages as ms
from raft.core import outputs as out
from raft.formats.records import (
    NO_OP_PAYLOAD,
    BadRecord,
    Kind,
    encode,
    encode_commands,
    encode_configuration,
    note_skip,
    summarise,
)
from raft.node.log.cached_records import offset_of
from raft.node.log.skip_entries import SkipEntries

DATE_TOLERANCE_SECONDS: Final = 0.5
"""How far the dates of entries may be from the leader's wall clock."""


@define(eq=False)
class RecordEncoding:
    """Encodes and verifies records; keeps the cluster's time while this server leads.

    Attributes:
        seed: makes what a leader's no-op carries, 16 random bytes. With the index they seed what a
            state machine draws: the same on every server, and unknown before.
        log_time_us: the cluster's time as of the last entry that was written here.
        skips: the entries of the log that skip others.
        date: returns the wall clock, in seconds since 1970.
    """

    clock: Callable[[], float]
    seed: Callable[[], bytes]
    log_time_us: int = 0
    skips: SkipEntries = Factory(SkipEntries)
    date: Callable[[], float] = time.time
    _date_ahead_seconds: float = math.inf
    """How far `date` was ahead of `clock` at this leader's last no-op."""
    _led_since: tuple[int, float] | None = None
    """(cluster time in microseconds, monotonic seconds) when this server began to lead."""
    _number: int = 0
    arrivals: dict[int, tuple[int, int, bytes, dict[int, int]]] = Factory(dict)
    """Number -> (start, end, records, which of them skip which) that arrived in this turn."""

    def arrived(self, message: ms.AppendEntries, records: bytes) -> ms.AppendEntries:
        """Return `message` with what the core must know of `records`.

        Raises:
            BadRecord: they are damaged, do not follow prev_log_index, or are of a later term.
        """
        start = message.prev_log_index + 1
        self._number += 1
        skips: dict[int, int] = {}
        entries = summarise(records, self._number, start, skips)
        if entries.start != start:
            raise BadRecord(0, f"entries from {entries.start} where {start} must follow")
        if entries.runs and entries.runs[-1].term > message.term:
            raise BadRecord(0, f"entries of term {entries.runs[-1].term} from term {message.term}")
        self.arrivals[self._number] = (
            start,
            entries.runs[-1].end if records else start,
            records,
            skips,
        )
        return ms.AppendEntries(
            message.term,
            message.prev_log_index,
            message.prev_log_term,
            entries,
            message.leader_commit,
            message.sequence,
        )

    @property
    def leads(self) -> bool:
        """Whether cluster time runs on this server's clock."""
        return self._led_since is not None

    def lead_from(self, time_us: int) -> None:
        """Begin to lead: cluster time goes on from `time_us` by this server's clock.

        What it had come to here before does not count: those entries may be lost, and others
        have led since. Sessions would end too early by the difference [S3].
        """
        self.log_time_us = time_us
        self._led_since = (time_us, self.clock())

    def advance_to(self, time_us: int) -> None:
        """Let cluster time go on from `time_us` if it has not come so far yet."""
        if (self.now_us() if self._led_since else self.log_time_us) < time_us:
            self.log_time_us = time_us
            if self._led_since is not None:
                self._led_since = (time_us, self.clock())
                self._date_ahead_seconds = math.inf

    def needs_no_op(self, now: float) -> bool:
        """Tell whether this leader's next entry would get a wrong date without a no-op before it.

        Dates follow the cluster's time from the last no-op on. They are wrong once the wall clock
        was set, or a restored backup has moved the cluster's time. `now` is by `clock`.
        """
        error_seconds = self.date() - now - self._date_ahead_seconds
        is_right = -DATE_TOLERANCE_SECONDS <= error_seconds <= DATE_TOLERANCE_SECONDS
        return not is_right and self._led_since is not None

    def _no_op(self, index: int, term: int) -> bytes:
        date, now, time_us = self.date(), self.clock(), self.now_us()
        self._date_ahead_seconds = date - now
        payload = NO_OP_PAYLOAD.pack(self.seed(), round(date * 1_000_000) - time_us)
        return encode(index, term, time_us, Kind.NO_OP, payload)

    def stop_leading(self) -> None:
        """Cluster time stands still here until a leader's entries arrive."""
        self._led_since = None

    def records_of(self, entry: out.Append, payloads: list[bytes], kind: int = 1) -> bytes:
        """Return the records of `entry`.

        `payloads` are its commands, all of one `kind`, if it is Proposed.
        """
        match entry:
            case out.Replicated():
                first, end, records, skips = self.arrivals[entry.arrival]
                if skips:
                    self.skips.found(skips, entry.start, entry.end)
                begin = offset_of(records, first, entry.start) if entry.start > first else 0
                stop = offset_of(records, first, entry.end) if entry.end < end else len(records)
                return records[begin:stop]
            case out.Proposed():
                # What was truncated within the same step is not in the log, and skips nothing.
                payloads = payloads[: entry.end - entry.start]
                if kind == Kind.SKIP:
                    for index, payload in enumerate(payloads, entry.start):
                        note_skip(self.skips.named, index, payload)
                elif kind == Kind.NO_OP:
                    indexes = range(entry.start, entry.end)
                    return b"".join(self._no_op(index, entry.term) for index in indexes)
                return encode_commands(entry.start, entry.term, self.now_us(), payloads, kind)
            case out.NoOp():
                return self._no_op(entry.index, entry.term)
            case out.Configured():
                payload = encode_configuration(entry.configuration)
                time_us = self.now_us()
                return encode(entry.index, entry.term, time_us, Kind.CONFIGURATION, payload)
            case _:
                assert_never(entry)

    def now_us(self) -> int:
        """Return the cluster's time, in microseconds.

        It stands still on a follower: the first entry must be the same on all founders.
        """
        if self._led_since is not None:
            base_us, since = self._led_since
            now_us = base_us + int((self.clock() - since) * 1_000_000)
            self.log_time_us = max(self.log_time_us, now_us)
        return self.log_time_us
