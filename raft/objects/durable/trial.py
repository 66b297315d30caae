"""Keeps the commands of a new release away from data that its migration is still to convert.

During a deploy, the new code can lead before its migration has run. That does no harm if the
migration only fills a new field. But `order.price *= 100` would also convert the prices that the
new code has stored. To tell them apart, the leader runs each migration twice on a sample of the
rows, and discards the result. Unless the first run changes rows and the second one leaves those as
they are, commands cannot use the fields that the migration uses.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from raft.errors import CommandError
from raft.objects.durable.fields import WATCHED, Field
from raft.objects.durable.migrating import Migration
from raft.objects.durable.served import Served
from raft.objects.durable.unit import Place

SAMPLE_ROWS: Final = 500
"""In a trial, each scan ends after so many rows."""


@contextmanager
def watching(fields: Iterable[Field], used: set[Field]) -> Iterator[None]:
    """Add those of `fields` to `used` that the block reads or writes."""
    watched = [each for each in fields if not each.problem]
    for field in watched:
        field.problem, field.was_used = WATCHED, False
    try:
        yield
    finally:
        for field in watched:
            field.problem = ""
        used.update(each for each in watched if each.was_used)


@contextmanager
def on_a_sample(served: Served) -> Iterator[None]:
    """Let the block work on a copy of the state, with short scans."""
    store = served.unit.store
    served.show(store.fork())
    served.unit.scan_limit = SAMPLE_ROWS
    try:
        yield
    finally:
        served.unit.scan_limit = None
        served.show(store)


class Trial:
    """The result of trying the migrations that are due.

    Attributes:
        refused: the fields because of which a command has failed.
        knows_version: whether the running command has read `active_version`. It is then taken to be
            written for the data of both versions.
    """

    def __init__(self, served: Served, migration: Migration) -> None:
        self._held, self.refused, self.knows_version = set[Field](), set[Field](), False
        migration.begin()
        for function in migration.steps():
            self._held |= _converted_by(served, migration, function)

    @contextmanager
    def guarding(self) -> Iterator[None]:
        """Raise `CommandError` after a command that has used data which is still to convert."""
        used, self.knows_version = set[Field](), False
        try:
            with watching(self._held, used):
                yield
        finally:
            if used and not self.knows_version:
                self.refused |= used
                raise CommandError("stored-types", "a migration has not run")


def _converted_by(
    served: Served, migration: Migration, function: Callable[[Any], None]
) -> set[Field]:
    used: set[Field] = set()
    with watching(served.fields, used):
        changed, has_raised = _run(served, function)
    if not changed:
        return used
    migration.renew_former()
    changed_again, raises_again = _run(served, function)
    if changed & changed_again or raises_again != has_raised:
        return used
    # What it would do to the rows of an empty table is unknown.
    return {each for each in used if each.is_table and not served.unit.store[each.table].count}


def _run(served: Served, function: Callable[[Any], None]) -> tuple[set[Place], bool]:
    """Return the rows that a migration has changed until it ended, and whether it has raised."""
    unit, has_raised = served.unit, False
    unit.begin()
    try:
        function(served.instance)
    except (Exception, SystemExit):
        has_raised = True
    try:
        unit.commit(changes := unit.changes())
    except CommandError:
        unit.roll_back()
        return set(), True
    return {(field, key) for field, key, _, _ in changes if field in served.fields}, has_raised
