"""The rows of the machine's tables. Snapshots hold them as arrays: add fields only at the end.

A row is replaced and never changed, so a snapshot copies nothing. Values of applications stay
encoded. `due` is cluster time, or 0 for never; a date is in seconds since 1970.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Raw, Struct


class TableRow(Struct, frozen=True, array_like=True, gc=False):
    """A row. The garbage collector never walks over a million of them."""


class KeyRow(TableRow, frozen=True):
    """A key's value, the revisions of its last change and its creation, and its lease or 0."""

    value: bytes
    revision: int
    created: int
    lease: int
    due: float


class LeaseRow(TableRow, frozen=True):
    """A lease, under its id."""

    ttl: float
    due: float
    owner: str
    is_revoked: bool = False


class PlaceRow(TableRow, frozen=True):
    """A request for a lock, made at the revision `asked`. It waits while its token is 0."""

    name: str
    lease: int
    share: int
    size: int
    together: bool
    value: bytes
    asked: int
    token: int = 0
    mark: int = 0


class TakerRow(TableRow, frozen=True):
    """A request for an item, made at the revision `asked`. It waits while its item is 0."""

    queue: str
    lease: int
    seconds: float
    asked: int
    item: int = 0


class ItemRow(TableRow, frozen=True):
    """An item of a queue, under its id. `date` is that of the timer's run that put it."""

    queue: str
    value: bytes
    attempts: int
    date: float | None
    stage: Literal["delayed", "ready", "given", "failed"]
    due: float = 0.0
    attempt: int = 0
    token: int = 0
    taker: str = ""


class TimerRow(TableRow, frozen=True):
    """A timer, under its name: its first date, its next one, and how its last run went."""

    at: float
    every: int | None
    operation: bytes
    planned: float
    last: float | None = None
    error: str = ""


class ChangeRow(TableRow, frozen=True):
    """The keys that one entry changed, with their values; None for a deleted one.

    The pairs stay encoded. Tuples that come as fast as they go start no garbage collection, until a
    snapshot holds the old ones: then one collection would walk over the whole history.
    """

    revision: int
    items: Raw
    size_bytes: int


class Head(Struct, array_like=True):
    """The state beside the tables.

    Attributes:
        revision: of the last command; the index of its entry plus `base`.
        time: of the last command.
        is_ready: false from a cut of the history to the next tick.
        date: by which timers run; it was set at the time `dated_at`, or never if that is None.
        cut: changes up to this revision are forgotten.
        first_change: the history's rows have the numbers from this one to `end_change`.
    """

    limits: dict[str, int]
    revision: int = 0
    base: int = 0
    time: float = 0.0
    is_ready: bool = True
    date: float = 0.0
    dated_at: float | None = None
    last_item: int = 0
    cut: int = 0
    first_change: int = 0
    end_change: int = 0
