"""Passes, which run a command for each row of a table.

A pass is one timer, whose arguments hold its cursor. Each slice commits with the new cursor, so a
row takes effect once. A row that fails is *set aside*: it becomes a pass over that one key.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import Any, Final

import msgspec
from attrs import Factory, define
from msgspec.structs import replace

from raft.errors import CommandError
from raft.internal_interfaces import PASS, RunContext
from raft.objects.coordination import checked_name
from raft.objects.durable.dated_timers import DatedTimers
from raft.objects.durable.fields import Field
from raft.objects.durable.operations import Operation
from raft.objects.durable.unit import Unit
from raft.objects.table import MISSING, Table

SLICE_SECONDS: Final = 0.005
FIRST_ROWS: Final = 8
SLICE_ROWS: Final = 256
MOST_SET_ASIDE: Final = 100
_ROW: Final = "/$row "
"""It follows the name of a pass in the names of its rows' timers."""
_NUMBER_DIGITS: Final = 20


class Cursor(msgspec.Struct, frozen=True):
    """The argument `PASS` of a timer.

    Attributes:
        table: the stored name of the table.
        next: the first encoded key that is still to do, and `last` the last one, in hexadecimal.
        total: the number of rows at the start, or 0 for a row that was set aside.
        done: how many rows have taken effect, and likewise `refused` and `failed`.
        slice: the most rows in the next slice.
    """

    table: str
    next: str
    last: str
    total: int = 0
    done: int = 0
    refused: int = 0
    failed: int = 0
    slice: int = FIRST_ROWS


@define(eq=False)
class Pass:
    """The decoded timer of a pass. `given` has the plain arguments, with some key."""

    name: str
    operation: Operation
    given: dict[str, Any]
    field: Field
    cursor: Cursor

    def arguments(self, key: bytes) -> dict[str, Any]:
        """Return the plain arguments for a row."""
        return self.given | self.operation.first_argument(self.field.key_of(key))

    def command(self, key: bytes, cursor: Cursor) -> list[Any]:
        """Return the command of a timer that continues at `key`."""
        plain = msgspec.to_builtins(replace(cursor, next=key.hex()))
        return [self.operation.stored_name, self.arguments(key) | {PASS: plain}]


@define(eq=False)
class Passes:
    """Starts and continues passes, within a unit of work.

    Attributes:
        names: those of the passes that may be running, for the status.
        running_key: the key for which a command was last called.
        interrupted: for each pass, the key at which this leader has last interrupted it.
    """

    unit: Unit
    fields: list[Field]
    timers: DatedTimers
    names: Table[str, None]
    running_key: bytes = b""
    interrupted: dict[str, bytes] = Factory(dict)

    def start(self, name: str, field: Field, command: list[Any], time: float) -> None:
        """Start a pass over a table that has rows. `command` is the call for its first key."""
        checked_name(name + _ROW + "0" * _NUMBER_DIGITS)
        rows = self.unit.store[field.table]
        cursor = Cursor(field.table, "", next(rows.backwards(MISSING))[0].hex(), rows.count)
        self.timers.start(
            name, time, [command[0], command[1] | {PASS: msgspec.to_builtins(cursor)}]
        )
        self.names[name] = None

    def cancel(self, name: str) -> bool:
        """Cancel any timer, with the rows that it has set aside; return whether there was one."""
        self.names.pop(name, None)
        found = [self.timers.cancel(each) for each in (name, *self._set_aside(name))]
        return any(found)

    def _set_aside(self, name: str) -> list[str]:
        return list(self.timers.names_from(name + _ROW))

    def has_room(self, run: Pass) -> bool:
        """Return whether a pass may set another row aside."""
        return bool(run.cursor.total) and len(self._set_aside(run.name)) < MOST_SET_ASIDE

    def progress(self, most: int) -> dict[str, Cursor]:
        """Return the cursors of the first running passes."""
        commands = {name: self.timers.command(name) for name in islice(self.names, most)}
        found = {name: it[1][PASS] for name, it in commands.items() if it and PASS in it[1]}
        return msgspec.convert(found, dict[str, Cursor])

    def opened(self, name: str, operation: Operation, given: dict[str, Any]) -> Pass:
        """Decode a timer; raise `CommandError` if this release lacks its table."""
        cursor = msgspec.convert(given.pop(PASS), Cursor)
        for field in self.fields:
            if field.table == cursor.table:
                field.check_usable()
                return Pass(name, operation, given, field, cursor)
        text = f"this release has no table {cursor.table}; end the pass with `raft timers cancel`"
        raise CommandError("bad-command", text)

    def next_key(self, run: Pass, after: bytes | None = None) -> bytes | None:
        """Return the first key that is still to do, or the one `after` a key; or None."""
        start = bytes.fromhex(run.cursor.next) if after is None else after + b"\0"
        found = next(self.unit.store[run.field.table].forwards(start), None)
        return found[0] if found and found[0].hex() <= run.cursor.last else None

    def run_slice(
        self,
        run: Pass,
        most: int,
        call: Callable[[Operation, object], bool],
        context: RunContext,
        clock: Callable[[], float],
    ) -> None:
        """Do up to `most` rows. `call` runs an inner command, and returns False for a refusal."""
        end, own = clock() + SLICE_SECONDS, self.timers.row_of(run.name)
        key, count, done = self.next_key(run), 0, 0
        while key is not None:
            self.running_key = key
            self.unit.cached.clear()
            done += call(run.operation, run.arguments(key))
            if self.timers.row_of(run.name) != own:
                # The command has cancelled or replaced its pass.
                return
            key, count = self.next_key(run, key), count + 1
            # No two commands may get the same `context.index`.
            is_over = count >= most or context.has_given_index or clock() > end
            if is_over or key == self.interrupted.get(run.name):
                break
        cursor = replace(
            run.cursor,
            done=run.cursor.done + done,
            refused=run.cursor.refused + count - done,
            slice=min(2 * most, SLICE_ROWS),
        )
        self._continue(run, key, cursor, context.time)

    def set_aside(self, run: Pass, key: bytes, context: RunContext) -> str:
        """Give the next row a timer of its own, and return the name of that."""
        number = run.cursor.failed + 1
        while (name := f"{run.name}{_ROW}{number}") in self.timers:
            number += 1
        own = Cursor(run.cursor.table, "", key.hex(), slice=1)
        self.timers.start(name, context.time, run.command(key, own))
        cursor = replace(run.cursor, failed=run.cursor.failed + 1, slice=1)
        self._continue(run, self.next_key(run, key), cursor, context.time)
        return name

    def _continue(self, run: Pass, key: bytes | None, cursor: Cursor, time: float) -> None:
        if key is None:
            self.timers.cancel(run.name)
            self.names.pop(run.name, None)
        else:
            self.timers.start(run.name, time, run.command(key, cursor))
