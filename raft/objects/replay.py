"""A `Durable` class's part of `raft replay`: the rows of its state, and a trial migration."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Iterator
from itertools import groupby
from random import Random
from typing import Any, Final

from raft.coordination import replay as coordination
from raft.errors import StateMachineFailed
from raft.internal_interfaces import SwitchFailed, at_row, describe_changes
from raft.objects.durable.machine import DurableMachine
from raft.objects.interfaces import ILeadingMachine, Migrated, RowSample
from raft.objects.table import MISSING
from raft.replay.replica import ReplayingReplica
from raft.replay.states import Rows
from raft.replica.machine import LeaderContext

MOST_CHARACTERS: Final = 200


def state_rows(machine: DurableMachine) -> Rows:
    """Yield the rows of each table, and those of coordination."""
    for name, rows in machine.store.items():
        yield from ((name, pair) for pair in rows.forwards(MISSING))
    for name, row in coordination.state_rows(machine.coordination):
        yield f"coordination {name}", row


def try_switch(replica: ReplayingReplica) -> list[str]:
    """Switch to this code's schema as a leader would, and return notes on what that changes.

    Raises:
        StateMachineFailed: a migration has failed.
    """
    began, seconds = time.monotonic(), replica.last_time_us / 1_000_000
    term, index = replica.last_applied_term, replica.last_applied + 1
    context = LeaderContext(term, Random(), time.time, seconds, index)
    try:
        migrated = ILeadingMachine(replica.machine).migration(context).run()
    except SwitchFailed as error:
        text = f"the switch to this code's schema would not happen: {error}"
        raise StateMachineFailed(text + at_row(error.row)) from error
    replica.switch_schema(migrated.writes)
    return list(_describe(migrated, time.monotonic() - began))


def _describe(migrated: Migrated, seconds: float) -> Iterator[str]:
    # The other tables hold the plain fields, the recorded types and the timers.
    count = len({it[:2] for it in migrated.writes if not it[0].startswith(("$", "_raft_"))})
    yield (
        f"The switch to this code succeeds; it took {seconds:.1f} s, and "
        f"changes {count:,} row{'' if count == 1 else 's'} of tables."
    )
    if changes := describe_changes(migrated.changed_fields):
        yield f"It {changes}."
    for each in migrated.row_counts:
        yield f"{'Warning:' if each.after < each.before else 'With it,'} {each}."
    yield from describe_samples(migrated.samples)


def describe_samples(samples: Iterable[RowSample]) -> Iterator[str]:
    """Yield a paragraph of sample rows for each heading, so that the author can check them."""
    for heading, rows in groupby(samples, lambda each: each.heading):
        yield "\n  ".join([f"{heading}, for example:", *map(_line, rows)])


def _line(sample: RowSample) -> str:
    before, after = sample.before, sample.after
    if type(before) is type(after) is dict:
        # A long row would be cut off before its changes.
        before, after = _differing(before, after), _differing(after, before)
    texts = (_text(each) for each in (before, after) if each is not MISSING)
    return f"{sample.row}: {' -> '.join(texts)}"


def _differing(row: dict[str, Any], other: dict[str, Any]) -> dict[str, Any]:
    return {at: it for at, it in row.items() if at not in other or repr(it) != repr(other[at])}


def _text(value: object) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= MOST_CHARACTERS else f"{text[:MOST_CHARACTERS]}..."
