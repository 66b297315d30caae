"""The status keys of a `Durable` class. They come from counters, and hold no row and no key."""

from __future__ import annotations

import math
from typing import Any, Final

from raft.objects.durable.running.commands import Commands
from raft.objects.durable.state.store import Store
from raft.objects.durable.timers.schedules import TIMER_PREFIX, ScheduleRow

LISTED_PASSES: Final = 200


def class_status(commands: Commands, applied: Store) -> dict[str, Any]:
    """Return `methods`, `tables`, `schedules` and `passes`."""
    served = commands.served
    names = {each.table: each.name for each in served.fields if each.is_table}
    kinds = {each.name: "command" if each.is_command else "query" for each in served.operations}
    return {
        "methods": [
            {"name": name, "kind": kind, **commands.counts[name].status()}
            for name, kind in kinds.items()
        ],
        "tables": [
            {
                "name": name,
                "rows": applied[table].count if table in applied else 0,
                "size_bytes": applied.table_bytes.get(table, 0),
            }
            for table, name in names.items()
        ],
        "schedules": [_schedule(commands, name) for name in commands.schedules.declared],
        "passes": _passes(commands, names),
    }


def _schedule(commands: Commands, name: str) -> dict[str, object]:
    declared = commands.schedules.declared[name]
    row = commands.schedules.rows.get(name) or ScheduleRow("", math.inf)
    return {
        "name": declared.operation.name,
        "schedule": row.text or declared.text,
        "last_at": row.runs[-1] if row.runs else None,
        "next_at": row.due if row.text and row.due < math.inf else None,
        "error": commands.timers.failures(TIMER_PREFIX + name)[1] or row.refusal,
    }


def _passes(commands: Commands, tables: dict[str, str]) -> list[dict[str, object]]:
    methods = {each.stored_name: each.name for each in commands.served.operations}
    return [
        {
            "name": name,
            "method": methods.get(stored := commands.timers.command_name(name), stored),
            "table": tables.get(cursor.table, cursor.table),
            **{key: getattr(cursor, key) for key in ("total", "done", "refused", "failed")},
        }
        for name, cursor in commands.passes.progress(LISTED_PASSES).items()
    ]
