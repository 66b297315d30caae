"""Work queues. The oldest ready item goes to the *taker*, or request, that has waited longest."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from itertools import islice, takewhile
from typing import Any, Final

from msgspec import Raw
from msgspec.structs import asdict, replace

from raft.coordination.machine import checks, values
from raft.coordination.machine.rows import ItemRow, NoteRow, TakerRow
from raft.coordination.machine.state import Owned, Queued, Tables
from raft.errors import CommandError

ATTEMPTS: Final = 5
ERROR_BYTES: Final = 500
PURGED_ITEMS: Final = 500
"""The most items that one entry removes from a queue."""

DECODED_BYTES: Final = 16 << 10
"""A larger container stays encoded in the result of `take`, or the digest would sort its dicts."""


def backoff_seconds(attempt: int) -> float:
    """Return the growing delay after a failed attempt. Five attempts span over 11 minutes."""
    return float(min(8 * 4 ** min(attempt - 1, 5), 3600))


def put(state: Tables, queue: str, value: object, options: object = None) -> int:
    """Add an item to `queue`, and return its id.

    The option `delay` is the seconds until it is first offered. `attempts`, 5 by default, is the
    number of deliveries after which it counts as failed.
    """
    given = checks.options(options, "delay", "attempts", *["marks"] * (state.version > 2))
    attempts = checks.whole("attempts", given.get("attempts", ATTEMPTS), 1)
    row = ItemRow(
        checks.name(queue), checks.value(state, value), attempts, state.timer_date, "ready"
    )
    # Revisions never repeat, even after a restored backup; and one entry may put several items.
    id = state.head.last_item = max(state.head.last_item + 1, state.revision)
    _offer(state, id, row, checks.seconds("delay", given.get("delay", 0)))
    if type(marks := given.get("marks")) is bytes:
        state.bound("value_bytes", len(marks))
        state.notes.put(id, NoteRow(marks))
    return id


def _remove(state: Tables, item: int) -> None:
    state.items.put(item, None)
    if state.notes.get(item) is not None:
        state.notes.put(item, None)


def _offer(state: Tables, id: int, row: ItemRow, delay: float) -> None:
    if row.attempt >= row.attempts:
        stage, due = "failed", 0.0
    else:
        stage, due = ("delayed", state.time + delay) if delay else ("ready", 0.0)
    state.items.put(id, replace(row, stage=stage, due=due, token=0, taker="", ready_at=state.date))


def offer_again(state: Tables, id: int, delay: float = 0.0, counts: bool = True) -> None:
    """End an item's delivery or delay, and offer the item again after `delay` seconds.

    An item with no attempts left becomes `failed` instead.

    If `counts` is false, the delivery does not use up one of the item's attempts.
    """
    row = state.items[id]
    if row.taker:
        state.takers.put(row.taker, None)
    _offer(state, id, row if counts else replace(row, attempt=row.attempt - 1), delay)


def take_back(state: Tables, id: int) -> None:
    """Make an item available again, after its delay or after an abandoned delivery.

    The delivery uses up an attempt if the worker may have seen it, and always in version 1. An item
    with no attempts left becomes `failed`.
    """
    row = state.items[id]
    if not row.taker or state.version == 1:
        offer_again(state, id)
    elif _may_have_begun(state, row):
        state.takers.put(row.taker, None)
        _offer(state, id, replace(row, lost=row.token), _delay_after_loss(state, id, row))
        cause = "ran out of time" if row.due < state.time else "stopped, died or lost its lease"
        _record_error(state, id, f"its worker {cause}")
    else:
        offer_again(state, id, counts=False)


def _delay_after_loss(state: Tables, id: int, row: ItemRow) -> float:
    """Return the backoff of a job whose worker gave no answer, with up to half as much jitter.

    Without jitter, the other jobs of a killed worker would meet the one that killed it each time.
    """
    if state.version < 3 or row.queue not in state.job_queues:
        return 0.0
    jitter = sha256(b"%d %d" % (id, row.attempt)).digest()[0] / 512
    return backoff_seconds(row.attempt) * (1 + jitter)


def _record_error(state: Tables, item: int, error: str) -> None:
    """Keep an item's last error. It is shortened so that no limit refuses the command."""
    if state.version > 2:
        free = max(0, state.head.limits["bytes"] - state.used["bytes"])
        error = error.encode()[: min(free, ERROR_BYTES)].decode(errors="ignore")
        note = state.notes.get(item) or NoteRow()
        if note.error != error:
            state.notes.put(item, replace(note, error=error))


def _may_have_begun(state: Tables, row: ItemRow) -> bool:
    """Return whether a worker may have seen this delivery, which then counts as an attempt.

    Workers that die together stay queued until their leases end. Among takers that do not confirm
    deliveries, only the first uses up an attempt, because the others have shown no sign of life
    since it got the item. A poison item still fails eventually, because each worker that it kills
    was alive after the previous one.
    """
    taker = state.takers[row.taker]
    return not taker.confirms and max(taker.asked, state.leases[taker.lease].heard) >= row.lost


def take(
    state: Tables, lease: int, queue: str, place: bytes, seconds: float, confirms: bool = False
) -> Any:
    """Request an item to work on for `seconds`; return its delivery, or 0 if the request waits.

    A delivery is `[item, value, token, attempt, due]`, as in the query `given`. If a request with
    `confirms` has to wait, its item is only reserved, and uses up no attempt until this command is
    repeated.
    """
    key = checks.place_key(queue, place)
    checks.owner(state, lease, Owned("taker", key))
    if state.takers.get(key) is None:
        seconds = checks.seconds("seconds", seconds, 1)
        state.takers.put(key, TakerRow(queue, lease, seconds, state.revision, 0, confirms is True))
        deliver(state, queue)
        state.bound("waiting", state.counts_of(queue).waiting)
    taker = state.takers[key]
    if taker.confirms and taker.item:
        state.takers.put(key, replace(taker, confirms=False, asked=state.revision))
    return _delivery(state, key, _in_result if state.version > 1 else checks.decode)


def _in_result(value: bytes) -> Any:
    is_long = len(value) > DECODED_BYTES and values.is_container(value)
    return Raw(value) if is_long else checks.decode(value)


def may_deliver(state: Tables, queue: str) -> bool:
    """Return whether an item is ready and a taker is waiting."""
    counts = state.counts_of(queue)
    return bool(counts.ready and counts.waiting) and not state.is_held


def deliver(state: Tables, queue: str) -> bool:
    """Give the ready items of `queue` to its waiting requests, oldest first.

    Returns False if the entry's budget of changed rows ran out, and deliveries remain for a later
    entry.
    """
    while may_deliver(state, queue):
        if state.is_spent:
            return False
        id = next(state.ready_items.since(Queued(queue, 0))).id
        _, _, key = next(state.idle_takers.since((queue,)))
        row, taker = state.items[id], state.takers[key]
        row = replace(row, stage="given", attempt=row.attempt + 1, token=state.revision)
        state.items.put(id, replace(row, due=state.time + taker.seconds, taker=key))
        state.takers.put(key, replace(taker, item=id))
    return True


def leave(state: Tables, lease: int, queue: str, place: bytes) -> None:
    """Withdraw the request with the id `place`, if it belongs to `lease`.

    An item that it has received is offered again, without using up an attempt.
    """
    key = checks.place_key(queue, place)
    taker = state.takers.get(key)
    if taker is not None and taker.lease == lease:
        dismiss(state, key, counts=False)


def dismiss(state: Tables, key: str, counts: bool) -> None:
    """Remove the request for an item that is stored under `key`, and take back its item, if any.

    If `counts` is true, that delivery may use up one of the item's attempts.
    """
    item = state.takers[key].item
    if not item:
        state.takers.put(key, None)
    elif counts:
        take_back(state, item)
    else:
        offer_again(state, item, counts=False)


def _is_at(state: Tables, queue: str, item: int, stage: str) -> bool:
    row = state.items.get(checks.whole("item", item))
    return row is not None and (row.queue, row.stage) == (queue, stage)


def is_given(state: Tables, queue: str, item: int, token: int) -> bool:
    """Return whether the delivery with this token is still in progress."""
    return _is_at(state, queue, item, "given") and state.items[item].token == token


def done(state: Tables, queue: str, item: int, token: int) -> bool:
    """Remove a finished item from its queue; return False if the delivery `token` has ended."""
    if not is_given(state, queue, item, token):
        return False
    state.takers.put(state.items[item].taker, None)
    _remove(state, item)
    return True


def back(state: Tables, queue: str, item: int, token: int, delay: float = 0) -> bool:
    """Count a failed attempt, and offer the item again after `delay` seconds.

    An item with no attempts left becomes `failed` instead.

    Returns False, and changes nothing, if the delivery `token` has already ended.
    """
    if not is_given(state, queue, item, token):
        return False
    offer_again(state, item, checks.seconds("delay", delay))
    return True


def back_with_error(
    state: Tables, queue: str, item: int, token: int, delay: Any = 0, error: object = ""
) -> bool:
    """Count a failed attempt, keep its `error`, and offer the item again after `delay` seconds.

    An item with no attempts left becomes `failed` instead. A `delay` of None is the backoff for a
    job of a `Durable` class, and otherwise 0.

    Returns False, and changes nothing, if the delivery `token` has already ended.
    """
    if type(error) is not str:
        raise CommandError("bad-value", "error must be a str")
    if delay is None and state.version > 3 and is_given(state, queue, item, token):
        delay = backoff_seconds(state.items[item].attempt) if queue in state.job_queues else 0
    if was_given := back(state, queue, item, token, delay):
        _record_error(state, item, error)
    return was_given


def extend(state: Tables, queue: str, item: int, token: int, seconds: float) -> bool:
    """Extend the delivery `token` to `seconds` from now; return False if it has already ended."""
    if not is_given(state, queue, item, token):
        return False
    due = state.time + checks.seconds("seconds", seconds, 1)
    state.items.put(item, replace(state.items[item], due=due))
    return True


def retry(state: Tables, queue: str, item: int) -> bool:
    """Offer a failed item again with all its attempts; return False if there is no such item.

    An item that waits for its next attempt gets that at once.
    """
    if state.version > 3 and _is_at(state, queue, item, "delayed") and state.items[item].attempt:
        offer_again(state, item)
        return True
    if not _is_at(state, queue, item, "failed"):
        return False
    _offer(state, item, replace(state.items[item], attempt=0), 0.0)
    return True


def drop(state: Tables, queue: str, item: int) -> bool:
    """Remove a failed item; return False if `queue` has no failed item with this id."""
    if not _is_at(state, queue, item, "failed"):
        return False
    _remove(state, item)
    return True


def drop_or_purge(state: Tables, queue: str, item: Any) -> bool | list[int]:
    """Remove a failed item; return False if `queue` has no failed item with this id.

    For `{"up_to": id}` as `item`, remove up to 500 items that no worker has, and return their
    number and `up_to`, which is by default the id of the newest item.
    """
    if type(item) is not dict:
        return drop(state, queue, item)
    up_to = checks.whole("up_to", checks.options(item, "up_to").get("up_to", state.head.last_item))
    first, last, found = Queued(checks.name(queue), 0), Queued(queue, up_to), list[Queued]()
    for index in state.ready_items, state.delayed_items, state.failed_items:
        candidates = takewhile(lambda each: each <= last, index.since(first))
        found += islice(candidates, PURGED_ITEMS - len(found))
    for each in found:
        _remove(state, each.id)
    return [len(found), up_to]


def delivery(state: Tables, queue: str, place: bytes) -> Any:
    """Return the item that the request with the id `place` has received.

    The answer is `[item, value, token, attempt, due]`, 0 while the request waits, or None if it is
    unknown.

    The query waits while the answer is 0. `due` is the date of the timer that put the item, or
    None. An item that is only reserved has the value None and the attempt 0.
    """
    return _delivery(state, checks.place_key(queue, place), checks.decode)


def _delivery(state: Tables, key: str, decode: Callable[[bytes], Any]) -> Any:
    taker = state.takers.get(key)
    if taker is None or not taker.item:
        return None if taker is None else 0
    row = state.items[taker.item]
    if taker.confirms:
        return [taker.item, None, row.token, 0, row.date]
    return [taker.item, decode(row.value), row.token, row.attempt, row.date]


def awaited(state: Tables, queue: str, place: bytes) -> list[str]:
    """Return the topic that a request for an item waits for, or [] if it is not waiting."""
    key = checks.place_key(queue, place)
    taker = state.takers.get(key)
    return [] if taker is None or taker.item else ["taker " + key]


def counted(state: Tables, queue: str) -> dict[str, int]:
    """Count the `ready`, `delayed`, `given` and `failed` items; `waiting` counts idle workers."""
    return asdict(state.counts_of(checks.name(queue)))


def failed(
    state: Tables,
    queue: str,
    limit: int,
    after: int = 0,
    errors: bool | str = False,
    delayed: bool = False,
) -> list[list[Any]]:
    """Return a page of `[item, value]` for the items that have no attempts left.

    With `errors`, each row also has the item's last error, or None; with "class", only its class.
    With `delayed`, the page is of the delayed items instead, and each row ends with the attempts
    used and the seconds left.
    """

    def describe(id: int) -> list[Any]:
        row, note = state.items[id], state.notes.get(id) or NoteRow()
        wait = [row.attempt, checks.seconds_left(state, row.due)] if delayed is True else []
        error = note.error if errors is True else note.error.partition(":")[0]
        return [id, row.value, *[error or None] * bool(errors), *wait]

    index = state.delayed_items if delayed is True else state.failed_items
    later = index.after(Queued(checks.name(queue), checks.whole("after", after)))
    ids = (each.id for each in takewhile(lambda each: each.queue == queue, later))
    return values.page(limit, map(describe, ids), 1)


def listed(state: Tables, limit: int, after: str = "") -> list[list[Any]]:
    """Return up to `limit` rows `[name, ready, delayed, given, failed, waiting]`, by queue name.

    The first four numbers count items at each stage, and the last counts idle workers.
    """
    checks.name(after, 0)
    names = state.queue_names.after(after)
    return checks.page(limit, ([name, *counted(state, name).values()] for name in names))
