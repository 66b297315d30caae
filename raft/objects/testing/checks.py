"""The simulated date of a `Durable` class, and the checks that only a cluster for tests makes."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from time_machine import travel

from raft.node.service import RaftService
from raft.testing.machine_fault import MachineFault

COMPARED_ROWS: Final = 100
FAR_DATES: Final = (1e6, 4e9)
"""In 1970 and in 2096, so that the dates of a test's rows lie between them."""


def prepare(machine: Any) -> None:
    """Give commands and queries the simulated date, and warn of a query that changes a row."""
    machine.commands.served.watch_copies()
    commands, travels = machine.commands, []
    begin, end, query = commands.begin, commands.end, machine.query

    def begin_at_date(*arguments: object) -> None:
        travels.append(travel(commands.api.outside.wall_clock(), tick=False))
        travels[-1].start()
        begin(*arguments)

    def end_at_date() -> None:
        travels.pop().stop()
        end()

    def query_at_date(*arguments: object) -> object:
        with travel(commands.api.outside.wall_clock(), tick=False):
            return query(*arguments)

    commands.begin, commands.end, machine.query = begin_at_date, end_at_date, query_at_date


def check_indexes(node: RaftService) -> None:
    """Raise `MachineFault` if an index gives a row a value that can change."""
    machine: Any = node.replica.class_machine
    for index in machine.served.indexes.definitions.values():
        # A function that only logs reads the clock too, so its results decide.
        rows = machine.store[index.field.table].forwards(b"") if index.is_impure else ()
        for key, content in islice(rows, COMPARED_ROWS):
            found = _held_entries(machine.store, index, key)
            for date in (*FAR_DATES, node.date()):
                with travel(date, tick=False):
                    found.add(index.stored_entries(key, content))
            if len(found) > 1:
                raise MachineFault(
                    "state",
                    f"The function of the index {index.name} gives the same row another value at "
                    "another time. It runs only when a row changes, so the index would find the "
                    "wrong rows. Index a stored date, and compare it with range().",
                )


def _held_entries(store: Any, index: Any, key: bytes) -> set[object]:
    """Return a set with the entries that `index` holds for a row, unless they are out of date."""
    held = store.indexes.get(index.field.table)
    if held is None or held.reading != index.field.reading or key in held.changed:
        return set()
    content = held.contents[index.name]
    is_missing = content.is_abandoned or (held.cursor is not None and key >= held.cursor)
    return set() if is_missing else {content.of(key)}
