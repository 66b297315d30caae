"""A snapshot of the coordination machine is a row of slices, as that of the key-value store.

The first is `["coordination 1", head]`. Then each table follows: a slice with its number of rows,
and slices of keys and encoded rows in turn. `raft/machines/coordination/rows.py` has their fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Any, Final

import msgspec

from raft.machines.coordination.checks import encode
from raft.machines.coordination.rows import Head
from raft.machines.coordination.state import Tables
from raft.machines.overlaid import OverlaidView
from raft.machines.slices import packed, unpacked

FORMAT: Final = "coordination 1"
SLICE_ROWS: Final = 250


class TablesView:
    """The chunks of all tables as they were at one moment."""

    def __init__(self, state: Tables) -> None:
        # The last table is the last to be free: if a snapshot is being read, nothing is opened.
        self._views: list[OverlaidView] = [each.rows.view(_chunks) for each in state.all[::-1]]
        self._chunks = chain(packed([FORMAT, encode(state.head)]), *self._views[::-1])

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


def _chunks(rows: dict[Any, object]) -> Iterator[bytes]:
    yield from packed([len(rows)])
    words = chain.from_iterable(zip(rows, map(encode, rows.values()), strict=True))
    for _ in range(0, len(rows), SLICE_ROWS):
        yield from packed(islice(words, 2 * SLICE_ROWS))


def filling(state: Tables, chunks: Iterator[bytes]) -> Iterator[None]:
    """Fill empty tables, a slice in each step; the first step only reads the head.

    Raises:
        ValueError: the bytes are no whole snapshot of this machine.
    """
    slices = unpacked(chunks)

    def following() -> list[Any]:
        for found in slices:
            return found
        raise ValueError("the snapshot ends before its last table")

    origin, head, *_ = following()
    if origin != FORMAT:
        raise ValueError(f"expected a snapshot of format {FORMAT!r}, not {origin!r}")
    state.head = msgspec.msgpack.decode(head, type=Head)
    yield
    for table in state.all:
        decode = msgspec.msgpack.Decoder(table.kind).decode
        (left,) = following()
        while left:
            words = following()
            for key, row in zip(words[::2], words[1::2], strict=True):
                table.exchange(key, decode(row))
            left -= len(words) // 2
            yield
    if next(slices, None) is not None:
        raise ValueError("the snapshot goes on after its last table")
