"""The status keys of queues and limits. Their cost does not grow with the number of items."""

from __future__ import annotations

from heapq import nlargest, nsmallest
from itertools import islice
from typing import Any, Final

from raft.coordination.machine.state import Queued, Tables

EXAMINED_QUEUES: Final = 1000
LISTED_QUEUES: Final = 50
OLDEST_QUEUES: Final = 10
EXAMINED_ITEMS: Final = 8
"""The first item of a queue may be a retry, which has waited less than those behind it."""


def queue_status(state: Tables, date: float) -> dict[str, Any]:
    """Return `queues`, `queues_truncated`, `limits` and `timers_held`."""

    def size(name: str) -> tuple[int, int]:
        counts = state.counts_of(name)
        return counts.ready, counts.delayed + counts.given + counts.failed

    def first_id(name: str) -> int:
        return next(state.ready_items.since(Queued(name, 0))).id

    names = sorted({*islice(state.queue_names, EXAMINED_QUEUES), *state.long_queues})
    waiting = (each for each in names if state.counts_of(each).ready)
    chosen = [*nsmallest(OLDEST_QUEUES, waiting, first_id), *nlargest(LISTED_QUEUES, names, size)]
    listed = sorted([*dict.fromkeys(chosen)][:LISTED_QUEUES])
    return {
        "queues": [_queue(state, it, date) for it in listed],
        "queues_truncated": len(names) > LISTED_QUEUES,
        "limits": [
            {"name": name, "used": used, "limit": state.head.limits[name]}
            for name, used in state.used.items()
        ],
        "timers_held": state.is_held,
    }


def _queue(state: Tables, name: str, date: float) -> dict[str, object]:
    counts = state.counts_of(name)
    first = islice(state.ready_items.since(Queued(name, 0)), min(counts.ready, EXAMINED_ITEMS))
    since = min((state.items[each.id].ready_at for each in first), default=date)
    return {
        "name": name,
        "waiting": counts.ready,
        "delayed": counts.delayed,
        "running": counts.given,
        "failed": counts.failed,
        "oldest_seconds": max(0, int(date - since)) if since else None,
    }
