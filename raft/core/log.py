"""The log as the protocol sees it: terms, sizes and configurations, no payloads.

Entries are stored as *runs*: ranges of consecutive indexes in one term, with the total size of
their records. A log of ten million small entries has about ten thousand runs. The size of a part of
a run is estimated proportionally. Estimates are used only for flow control, and hard limits are
checked against real bytes. Durability is tracked by ticket [RULES D2], so an entry that was
truncated and overwritten is never confused with its predecessor.

Invariants: every index in [first_index, last_index] has a term; terms never decrease; nothing at or
below the commit index is ever truncated (`Server.truncate` raises instead).

This module enforces these rules:

L1  A follower acknowledges only entries that it has verified against the leader's log and saved.
L2  A follower's commit index follows the leader's only as far as its log is verified against that
    leader's.
L3  A follower truncates its log only at a real conflict, and never at or below its commit index. A
    truncated configuration no longer applies.
L4  A leader commits only entries of its own term by counting replicas.
L5  A follower's match index only grows within a term. A follower that has less than it acknowledged
    has lost data, and is quarantined: it no longer counts towards a majority.
L6  A refusal includes a hint where the logs may match, so that at most one probe is needed for each
    term.
L7  A leader sends each follower one message at a time (probe), a window of messages (replicate), or
    a snapshot.
L8  A server counts its own entries only once they are saved. A leader may send them before that.
L9  A write is identified by its index and term. Its caller learns that it was applied, that another
    entry has permanently replaced it, or that its outcome is unknown.
L10  The total size of uncommitted entries is limited. Beyond the limit, writes are refused
    immediately.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque

from attrs import Factory, define, field

from raft.core.configuration import Configuration
from raft.core.messages import Entries, Run

RUN_BYTES = 65536
"""Runs of one term are merged only up to this size, so that messages can be split between runs."""


@define
class Log:
    """Runs of entries from `first_index` on. `prev_term` is the preceding entry's term, or 0."""

    first_index: int = 1
    prev_term: int = 0
    last_index: int = field(init=False)
    """The index of the last entry; first_index - 1 when there is none."""
    saved_index: int = 0
    _ends: list[int] = Factory(list)
    _terms: list[int] = Factory(list)
    _totals: list[int] = Factory(list)
    """Invariant: `_totals[i]` sums the bytes of all runs ever added, up to run i."""
    _base_bytes: int = 0
    configurations: list[tuple[int, Configuration]] = Factory(lambda: [(0, Configuration())])
    """(index, configuration), oldest first. The first was in force at the start of the log."""
    _unsaved: deque[tuple[int, int]] = Factory(deque)
    """(ticket, the last index that its save makes durable), in the order of the tickets."""

    def __attrs_post_init__(self) -> None:
        """Begin without entries."""
        self.last_index = self.first_index - 1

    @property
    def last_term(self) -> int:
        """The term of the last entry (or of the one before the log's beginning)."""
        return self._terms[-1] if self._terms else self.prev_term

    @property
    def runs(self) -> tuple[Run, ...]:
        """The runs, oldest first."""
        before = [self._base_bytes, *self._totals]
        return tuple(
            Run(end, term, total - before[i])
            for i, (end, term, total) in enumerate(
                zip(self._ends, self._terms, self._totals, strict=True)
            )
        )

    @property
    def configuration(self) -> Configuration:
        """The latest configuration, which takes effect even before it is committed [RULES M1]."""
        return self.configurations[-1][1]

    @property
    def configuration_index(self) -> int:
        """The index of the latest configuration."""
        return self.configurations[-1][0]

    @property
    def configuration_before(self) -> Configuration:
        """The configuration before the latest one, or the latest if it is the only one."""
        return self.configurations[-2:][0][1]

    def configuration_at(self, index: int) -> tuple[int, Configuration]:
        """Return (index, configuration) of the last configuration at or below `index`.

        If the log no longer has one that old, the result is the oldest that it has.
        """
        at = bisect_right(self.configurations, index, key=lambda pair: pair[0])
        return self.configurations[max(0, at - 1)]

    def term_at(self, index: int) -> int:
        """Return the term of entry `index`; raise KeyError if the log does not hold it.

        The entry just before `first_index` counts as held: its term is `prev_term`.
        """
        if index == self.first_index - 1:
            return self.prev_term
        if not self.first_index <= index <= self.last_index:
            raise KeyError(index)
        return self._terms[bisect_right(self._ends, index)]

    def matches(self, index: int, term: int) -> bool:
        """Return whether the log holds entry `index` with that term.

        The entry just before `first_index` counts too. Any earlier entry gives False.
        """
        return self.first_index - 1 <= index <= self.last_index and self.term_at(index) == term

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return whether a log with this last entry is at least as up to date (5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def size_bytes(self, start: int, end: int) -> int:
        """Estimate the size of entries [start, end). It is exact at the boundaries of runs."""
        return self._bytes_below(end) - self._bytes_below(start)

    @property
    def held_bytes(self) -> int:
        """The total size of all entries in the log, which is a cheap upper bound for any range."""
        return self._totals[-1] - self._base_bytes if self._totals else 0

    def _bytes_below(self, index: int) -> int:
        at = bisect_right(self._ends, index)
        below = self._totals[at - 1] if at else self._base_bytes
        run_start = self._ends[at - 1] if at else self.first_index
        if index <= run_start or at == len(self._ends):
            return below
        run_bytes, count = self._totals[at] - below, self._ends[at] - run_start
        return below + run_bytes * (index - run_start) // count

    def start_within(self, end: int, size_bytes: int) -> int:
        """Return the start of the longest tail of entries below `end` within `size_bytes`.

        The tail begins at a run boundary, so it may be shorter than possible by almost one run.
        """
        at = bisect_left(self._totals, self._bytes_below(end) - size_bytes)
        if self._bytes_below(end) - self._base_bytes <= size_bytes:
            return self.first_index
        return min(self._ends[at], end)

    def append(self, end: int, term: int, size_bytes: int) -> None:
        """Extend the log with entries of `term`, up to but excluding index `end`.

        `size_bytes` is the total size of their records.
        """
        self.last_index = end - 1
        totals = self._totals
        total = (totals[-1] if totals else self._base_bytes) + size_bytes
        joined_bytes = total - (totals[-2] if len(totals) > 1 else self._base_bytes)
        if self._terms and self._terms[-1] == term and joined_bytes <= RUN_BYTES:
            self._ends[-1] = end
            self._totals[-1] = total
            return
        self._ends.append(end)
        self._terms.append(term)
        self._totals.append(total)

    def first_difference(self, entries: Entries) -> int:
        """Return the first index of `entries` that is missing here or has another term.

        The result is `entries.end` if all of them are present. Compacted entries are committed, so
        they count as matching.
        """
        index = max(entries.start, self.first_index)
        for run in entries.runs:
            while index < run.end:
                if index > self.last_index or self.term_at(index) != run.term:
                    return index
                index = min(run.end, self._ends[bisect_right(self._ends, index)])
        return entries.end

    def append_received(self, entries: Entries, start: int) -> None:
        """Add the part of `entries` from `start` on, with their configurations."""
        begin = entries.start
        for run in entries.runs:
            if run.end > start:
                kept = run.end - max(begin, start)
                self.append(run.end, run.term, run.size_bytes * kept // (run.end - begin))
            begin = run.end
        for index, configuration in entries.configurations:
            if index >= start:
                self.configurations.append((index, configuration))

    def truncate(self, start: int) -> None:
        """Remove the entries from `start` on; a configuration among them is reverted."""
        below = self._bytes_below(start)
        self.last_index = min(self.last_index, start - 1)
        at = bisect_right(self._ends, start)
        if start > (self._ends[at - 1] if at else self.first_index):
            # `start` is inside a run, so keep the part of that run before it.
            self._ends[at] = start
            self._totals[at] = below
            at += 1
        del self._ends[at:], self._terms[at:], self._totals[at:]
        while self.configurations[-1][0] >= start and len(self.configurations) > 1:
            self.configurations.pop()
        self.saved_index = min(self.saved_index, start - 1)
        self._unsaved = deque((ticket, min(last, start - 1)) for ticket, last in self._unsaved)

    def compact(self, index: int) -> None:
        """Forget the entries up to `index`, which a snapshot covers."""
        if index < self.first_index:
            return
        term, below = self.term_at(index), self._bytes_below(index + 1)
        at = bisect_right(self._ends, index + 1)
        del self._ends[:at], self._terms[:at], self._totals[:at]
        self.first_index = index + 1
        self.prev_term = term
        self._base_bytes = below
        keep = bisect_right(self.configurations, index, key=lambda pair: pair[0]) - 1
        del self.configurations[: max(0, keep)]

    def restart_after(self, index: int, term: int, agreed_index: int) -> None:
        """Forget everything: the log begins after the snapshot's last entry (`index`, `term`).

        Until the snapshot is recorded on disk, only the entries up to `agreed_index` count as
        saved, because saved entries above it may differ from those that the snapshot covers.
        """
        self._ends.clear()
        self._terms.clear()
        self._totals.clear()
        self.first_index = index + 1
        self.prev_term = term
        self.last_index = index
        self.saved_index = min(self.saved_index, agreed_index)
        self._unsaved = deque((ticket, min(last, agreed_index)) for ticket, last in self._unsaved)

    def await_save(self, ticket: int) -> None:
        """Record that the current log will be durable once save `ticket` is."""
        self._unsaved.append((ticket, self.last_index))

    def saved(self, ticket: int) -> None:
        """Advance `saved_index`, because all saves up to number `ticket` are durable."""
        while self._unsaved and self._unsaved[0][0] <= ticket:
            self.saved_index = self._unsaved.popleft()[1]

    def cut(self, start: int, max_bytes: int, max_entries: int) -> Entries:
        """Return the metadata of the entries from `start` on that fit in one message.

        The log is not changed. The result has at least one entry, if any exists.

        The range normally ends between runs. It ends within a run if `max_entries` requires that,
        or if the first run alone is too large, as a proposal of many commands can be. The mean
        entry size then determines the end.
        """
        limit = min(self.last_index + 1, start + max_entries)
        runs: list[Run] = []
        at, begin, size = bisect_right(self._ends, start), start, 0
        while begin < limit:
            end = min(self._ends[at], limit)
            run_bytes = self.size_bytes(begin, end)
            if size + run_bytes > max_bytes:
                if runs:
                    break
                limit = end = begin + max(1, (end - begin) * max_bytes // run_bytes)
                run_bytes = self.size_bytes(begin, end)
            runs.append(Run(end, self._terms[at], run_bytes))
            size += run_bytes
            begin, at = end, at + 1
        found = tuple(pair for pair in self.configurations if start <= pair[0] < begin)
        return Entries(start, tuple(runs), found)

    def last_of_term_at_most(self, index: int, term: int) -> tuple[int, int]:
        """Return (index, term) of the last entry at or below `index` with a term at most `term`.

        Leader and follower both use this search when their logs differ [RULES L6]; it skips a whole
        term at a time. If nothing is found, it returns the entry before the log's first, which is
        committed.
        """
        index = min(index, self.last_index)
        while index >= self.first_index and self.term_at(index) > term:
            at = bisect_right(self._ends, index)
            index = (self._ends[at - 1] if at else self.first_index) - 1
        if index < self.first_index:
            return self.first_index - 1, self.prev_term
        return index, self.term_at(index)
