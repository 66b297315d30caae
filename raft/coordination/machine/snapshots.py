"""Snapshots of the coordination machine, which are sequences of slices (`raft.machines.slices`).

Format:

A snapshot is a sequence of slices. The first is `["coordination 3", head]`; while version 1 or 2 of
the machine is in force, it has that number. Then each table follows: a slice with its number of
rows, and slices of keys and encoded rows in turn. The tables are keys, leases, places, takers,
items, timers, finished timers, the notes of items and the history. Format 2 lacks the notes and the
field `ready_at` of items, and format 1 also the finished timers.
`raft/coordination/machine/rows.py` has their fields.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from raft.coordination.machine import grants
from raft.coordination.machine.change_log import Stored, row_in
from raft.coordination.machine.checks import encode
from raft.coordination.machine.rows import ChangeRow, Head
from raft.coordination.machine.state import Tables
from raft.machines.overlaid import OverlaidView
from raft.machines.slices import packed, unpacked

FORMATS: Final = {1: "coordination 1", 2: "coordination 2", 3: "coordination 3"}
"""The formats, by the version that has introduced each."""
SLICE_ROWS: Final = 250


class TablesView:
    """An iterator over the chunks of a snapshot of all tables and the history, at one moment."""

    def __init__(self, state: Tables) -> None:
        # Open the last table first. It is the last to be released, so if another snapshot is still
        # being read, this fails before any view has been opened.
        self._views: list[OverlaidView] = [
            each.rows.view(_undated if each is state.items and state.version < 3 else _whole)
            for each in reversed(state.all)
        ]
        first, end, log = state.head.first_change, state.head.end_change, state.history
        history = _chunks(end - first, _taken(end, log.rows[first - log.offset :]))
        head = packed([FORMATS[min(state.version, max(FORMATS))], encode(state.head)])
        self._chunks = chain(head, *reversed(self._views), history)

    def __iter__(self) -> TablesView:
        return self

    def __next__(self) -> bytes:
        return next(self._chunks)

    def give_up(self) -> None:
        """See `IStateMachine.snapshot`."""
        for view in self._views:
            view.give_up()

    def close(self) -> None:
        """See `IStateMachine.snapshot`."""
        for view in self._views:
            view.close()


def _whole(rows: Mapping[Any, Any]) -> Iterator[bytes]:
    return _chunks(len(rows), rows.items())


def _undated(items: Mapping[Any, Any]) -> Iterator[bytes]:
    """Leave out `ready_at`, so that the snapshots of the released versions keep their bytes."""
    return _chunks(len(items), ((id, astuple(row)[:-1]) for id, row in items.items()))


def _taken(end: int, rows: list[Stored]) -> Iterator[tuple[int, ChangeRow]]:
    """Yield the rows before number `end`, newest first, and drop the reference to each."""
    for number in range(end - 1, end - 1 - len(rows), -1):
        yield number, row_in(rows.pop(), number)


def _chunks(count: int, rows: Iterable[tuple[Any, object]]) -> Iterator[bytes]:
    """Yield the snapshot slices of one table: its row count, then its keys and encoded rows."""
    yield from packed([count])
    words = (word for key, row in rows for word in (key, encode(row)))
    for _ in range(0, count, SLICE_ROWS):
        yield from packed(islice(words, 2 * SLICE_ROWS))


def filling(state: Tables, chunks: Iterator[bytes]) -> Iterator[None]:
    """Restore the empty `state` from a snapshot's `chunks`, yielding after each slice.

    The first step reads and checks only the snapshot's head.

    Raises:
        ValueError: the chunks are not a complete snapshot of this state machine.
    """
    slices = unpacked(chunks)

    def following() -> list[Any]:
        for found in slices:
            return found
        raise ValueError("the snapshot ends before its last table")

    origin, head, *_ = following()
    readable = [name for version, name in FORMATS.items() if version <= state.version]
    if origin not in readable:
        raise ValueError(f"expected a snapshot of format {readable[-1]!r}, not {origin!r}")
    state.head = msgspec.msgpack.decode(head, type=Head)
    yield
    # Each version has added one table.
    for table in state.all[: len(state.all) - len(readable) + 1 + readable.index(origin)]:
        yield from _reading(following, table.kind, table.exchange)
    state.history.expect(state.head)
    yield from _reading(following, ChangeRow, state.history.restore)
    if next(slices, None) is not None:
        raise ValueError("the snapshot has extra data after its last table")
    state.topics.age(state.head.revision, state.head.limits)
    yield from grants.finding_pending(state)


def _reading(
    following: Callable[[], list[Any]], kind: type, store: Callable[[Any, Any], object]
) -> Iterator[None]:
    """Read one table, a slice in each step."""
    decode: Callable[[bytes], Any] = msgspec.msgpack.Decoder(kind).decode
    (left,) = following()
    while left:
        words = following()
        for key, row in zip(words[::2], words[1::2], strict=True):
            store(key, decode(row))
        left -= len(words) // 2
        yield
