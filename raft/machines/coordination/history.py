"""The recent changes of keys. A watch is a revision in its client: no server keeps a cursor."""

from __future__ import annotations

from bisect import bisect_right
from typing import Any, Final

from msgspec import Raw

from raft.errors import CommandError
from raft.machines.coordination import checks
from raft.machines.coordination.rows import ChangeRow
from raft.machines.coordination.state import Tables
from raft.machines.coordination.topics import HISTORY

LOOK_KEYS: Final = 2000
"""The changes that one query looks at: a watch that catches up holds up no other."""


def record(state: Tables) -> None:
    """Make one row of the keys that the command has written."""
    head, items, size = state.head, tuple(dict(state.written).items()), 0
    state.written.clear()
    for key, value in items:
        size += len(key) + len(value or b"")
        state.topics.wrote(key, state.revision)
    row = ChangeRow(state.revision, Raw(checks.encode(items)), size)
    state.history.exchange(head.end_change, row)
    head.end_change += 1
    trim(state)
    topics, limits = state.topics, head.limits
    topics.recent_rows += 1
    topics.recent_bytes += size
    if (
        2 * topics.recent_rows >= limits["history"]
        or 2 * topics.recent_bytes >= limits["history_bytes"]
    ):
        topics.age(state.revision)


def trim(state: Tables) -> None:
    """Forget the oldest rows beyond the limits."""
    head = state.head
    while (
        head.end_change - head.first_change > head.limits["history"]
        or state.history_bytes > head.limits["history_bytes"]
    ):
        head.cut = max(head.cut, state.history[head.first_change].revision)
        state.history.exchange(head.first_change, None)
        head.first_change += 1


def changes(state: Tables, key: str, after: int, limit: int) -> list[Any]:
    """Return `[next, [[revision, [[key, value] or [key], ...]], ...]]`. Waits for a change.

    `key` is a directory if it is empty or ends in `/`. Ask again with `next` as `after`.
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
    numbers = range(head.first_change, head.end_change)
    first = bisect_right(numbers, start, key=lambda number: state.history[number].revision)
    is_directory = not key or key.endswith("/")
    found, size, looked = [], 0, 0
    for number in numbers[first:]:
        row = state.history[number]
        written = checks.decode(row.items)
        items = [
            [name] if value is None else [name, checks.decode(value)]
            for name, value in written
            if name == key or (is_directory and name.startswith(key))
        ]
        looked += len(written)
        if items:
            found.append([row.revision, items])
            size += row.size_bytes
        if len(found) == limit or size >= checks.PAGE_BYTES or looked >= LOOK_KEYS:
            return [row.revision, found]
    return [head.revision, found]


def awaited(state: Tables, key: str, after: int, limit: int) -> list[str]:
    """Return the topics of a watch that has nothing to tell."""
    following, found = changes(state, key, after, min(limit, 1))
    if found or following < state.head.revision or after < state.topics.aged:
        return []
    return [state.topics.watch(key, after), HISTORY]
