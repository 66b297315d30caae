"""The history of key changes. Nodes keep no cursors: a watch's client remembers its revision."""

from __future__ import annotations

from bisect import bisect_right
from operator import add
from typing import Any, Final

from msgspec import Raw

from raft.coordination.machine import checks
from raft.coordination.machine.change_log import SetBatch, Stored, row_of_set
from raft.coordination.machine.keys import expiry_of
from raft.coordination.machine.rows import ChangeRow
from raft.coordination.machine.state import Tables
from raft.coordination.machine.topics import HISTORY
from raft.coordination.machine.values import PageValues
from raft.errors import CommandError

LOOK_KEYS: Final = 2000
"""The most changes that one query scans, so that a lagging watch does not delay others."""

BATCH_BYTES: Final = 256 << 10
"""Larger runs of sets get one row each, because reading one row of a batch decodes all of it."""

MOST_DIRECTORIES: Final = 20_000
"""If one entry's keys are in more directories than this, all watches are woken to check."""


def record(state: Tables) -> None:
    """Append one history row with the keys that the current command has written.

    This also clears `state.written`, and marks the watches of those keys to be woken.
    """
    written = dict(state.written)
    state.written.clear()
    topics = state.topics
    if topics.quiet and sum(key.count("/") for key in written) > MOST_DIRECTORIES:
        topics.forget()
    size = 0
    for key, value in written.items():
        size += len(key) + len(value or b"")
        topics.wrote(key, state.revision)
    content = Raw(checks.encode(tuple(written.items())))
    _append(state, [ChangeRow(state.revision, content, size)], [state.revision], [size])


def record_sets(state: Tables) -> None:
    """Move the `set` commands that are buffered in `state.recent_sets` into the history.

    The fast path of `apply` only buffers them, so call this before using the history. It also marks
    the watches of their keys to be woken.
    """
    if not (recent := state.recent_sets):
        return
    revisions, keys, values = recent[0::3], recent[1::3], recent[2::3]
    if state.topics.quiet:
        for key, revision in zip(keys, revisions, strict=True):
            state.topics.wrote(key, revision)
    sizes = list(map(add, map(len, keys), map(len, values)))
    if sum(sizes) <= BATCH_BYTES:
        rows: list[Stored] = [SetBatch(state.head.end_change, checks.encode(recent))] * len(sizes)
    else:
        rows = list(map(row_of_set, revisions, keys, values))
    recent.clear()
    _append(state, rows, revisions, sizes)


def _append(state: Tables, rows: list[Stored], revisions: list[int], sizes: list[int]) -> None:
    """Add rows to the history, and forget the oldest ones beyond its limits.

    Whenever half of the history has been replaced, all watches are woken.
    """
    head, log, topics, size = state.head, state.history, state.topics, sum(sizes)
    log.rows += rows
    log.revisions.fromlist(revisions)
    log.sizes.fromlist(sizes)
    log.size_bytes += size
    head.end_change += len(rows)
    log.trim(head)
    topics.rows_left -= len(rows)
    topics.bytes_left -= size
    if topics.rows_left <= 0 or topics.bytes_left <= 0:
        topics.age(revisions[-1], head.limits)


def changes(state: Tables, key: str, after: int, limit: int, expiry: bool = False) -> list[Any]:
    """Return the changes of `key` after the revision `after`, for at most `limit` revisions.

    The answer is `[next, [[revision, [[key, value] or [key], ...]], ...]]`, where `[key]` is a
    deletion. The query is refused with `history-gone` if those revisions are forgotten. A client
    that sends it as a waiting query is answered once there is a change.

    `key` is a directory if it is empty or ends in `/`. Ask again with `next` as `after`. With
    `expiry`, a value that its key still has is followed by the ttl and the lease, as in `scan`.
    """
    head = state.head
    checks.whole("limit", limit, 1, checks.PAGE_ROWS)
    start = state.topics.quiet_until(
        checks.name(key, 0), checks.whole("after", after), head.revision
    )
    if start < head.cut:
        raise CommandError("history-gone", str(head.cut))
    if start >= head.revision:
        return [start, []]
    answer = _search(state, key, start, limit)
    for revision, items in answer[1] if expiry is True else ():
        for item in items:
            row = state.keys.get(item[0])
            if row is not None and row.revision == revision and len(item) > 1:
                item += expiry_of(state, row)
    return answer


def _search(state: Tables, name: str, start: int, limit: int) -> list[Any]:
    head, log, values = state.head, state.history, PageValues()
    number = log.offset + bisect_right(log.revisions, start, head.first_change - log.offset)
    is_directory = not name or name.endswith("/")
    found: list[list[Any]] = []
    size, looked, indexed = 0, 0, log.indexed_keys
    while number < head.end_change:
        if looked + log.indexed_keys - indexed >= LOOK_KEYS:
            return [log.revisions[number - 1 - log.offset], found]
        matches, number = log.search(name, number)
        looked += not matches
        for row in map(log.__getitem__, matches):
            written = checks.decode(row.items)
            items = [
                [key] if value is None else [key, values.of(value)]
                for key, value in written
                if key == name or (is_directory and key.startswith(name))
            ]
            looked += len(written)
            if items:
                found.append([row.revision, items])
                size += row.size_bytes
            if len(found) == limit or size >= checks.PAGE_BYTES or looked >= LOOK_KEYS:
                return [row.revision, found]
    return [head.revision, found]


def awaited(state: Tables, key: str, after: int, limit: int, _expiry: bool = False) -> list[str]:
    """Return the topics that a watch must wait for, or [] if it can be answered now.

    If the watch must wait, this also records that `key` has not changed since `after`.
    """
    following, found = changes(state, key, after, min(limit, 1))
    if found or following < state.head.revision or after < state.topics.aged:
        return []
    return [state.topics.watch(key, after), HISTORY]
