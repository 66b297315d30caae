"""The rows by which `raft replay` compares two states of the coordination machine."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, Final

from msgspec.msgpack import decode

from raft.coordination.machine import CoordinationMachine
from raft.machines.slices import unpacked
from raft.replay.states import Rows, pairs, snapshot_chunks

_TABLES: Final = ("keys", "leases", "places", "takers", "items", "timers")
_ADDED_TABLES: Final = ("finished", "notes")


def state_rows(machine: CoordinationMachine) -> Rows:
    """Yield the head, and the rows of each table and of the history."""
    slices: Iterator[list[Any]] = unpacked(snapshot_chunks(machine))
    yield "head", decode(next(slices)[1])
    names = chain(_TABLES, _ADDED_TABLES[: machine.active_version - 1], ["history"])
    name = ""
    for values in slices:
        if len(values) == 1:
            name = next(names)
        else:
            yield from ((name, (key, decode(row))) for key, row in pairs(values))
