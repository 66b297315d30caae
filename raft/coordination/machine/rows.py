"""The rows of the machine's tables. Snapshots hold them as arrays: add fields only at the end.

Released nodes ignore fields that they do not know, so in version 1 those keep their defaults.

Rows are replaced and never modified, so a snapshot copies nothing. Applications' values stay
encoded. `due` is in cluster time, or 0 for never. A date is in seconds since 1970.
"""

from __future__ import annotations

from typing import Final, Literal

from msgspec import Raw, Struct


class TableRow(Struct, frozen=True, array_like=True, gc=False):
    """Base class of rows. The garbage collector does not track them, as there may be millions."""


class KeyRow(TableRow, frozen=True):
    """A key's value, the revisions of its last change and its creation, and its lease or 0."""

    value: bytes
    revision: int
    created: int
    lease: int
    due: float


class LeaseRow(TableRow, frozen=True):
    """A lease, under its id. `heard` is the revision of its last renewal."""

    ttl: float
    due: float
    owner: str
    is_revoked: bool = False
    heard: int = 0


class PlaceRow(TableRow, frozen=True):
    """A request for a lock, made at the revision `asked`. It waits while its token is 0.

    It asks for `share` of the lock's `size` units, and `together` marks a barrier. `mark` is the
    revision at which it was granted, or at which its `value` was last replaced.
    """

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
    """A request for an item, made at the revision `asked`. It waits while its item is 0.

    While `confirms` is true, an item is only reserved for it, and its worker has not seen the item.
    """

    queue: str
    lease: int
    seconds: float
    asked: int
    item: int = 0
    confirms: bool = False


class ItemRow(TableRow, frozen=True):
    """An item of a queue, under its id.

    Attributes:
        date: the date of the timer run that put the item, or None.
        lost: the token of the last delivery that ended without an answer from its worker.
        ready_at: the date at which it was last offered, or 0 before version 3.
    """

    queue: str
    value: bytes
    attempts: int
    date: float | None
    stage: Literal["delayed", "ready", "given", "failed"]
    due: float = 0.0
    attempt: int = 0
    token: int = 0
    taker: str = ""
    lost: int = 0
    ready_at: int = 0


class NoteRow(TableRow, frozen=True):
    """What is kept beside an item, under its id: the marks of its models, and its last error."""

    marks: bytes = b""
    error: str = ""


NEVER: Final = 18_000_000_000.0
"""The planned date of a timer that has no further run. It is beyond every allowed date."""


class TimerRow(TableRow, frozen=True):
    """A timer, under its name.

    Attributes:
        at: its first date. A cron timer has no date before it.
        planned: its next date; 0 for a cron timer until the leader has computed one.
        last: the date of its last run, which was refused if there is an `error`.
        revision: the revision at which its dates last changed.
        planned_on: the date of the tick that planned it.
        retry: the date at which the leader tries again to compute its dates, or 0.
        spans: the sorted ranges (first, last) of the dates for which it has run.
    """

    at: float
    every: int | None
    operation: bytes
    planned: float
    last: float | None = None
    error: str = ""
    cron: str = ""
    zone: str = ""
    revision: int = 0
    planned_on: float = 0.0
    retry: float = 0.0
    spans: tuple[tuple[float, float], ...] = ()

    @property
    def repeats(self) -> bool:
        """Whether the timer runs repeatedly, by an interval or a cron expression."""
        return bool(self.every or self.cron)

    @property
    def is_failing(self) -> bool:
        """Whether the timer shows an error, or has a cron expression that matches no date."""
        return bool(self.error or (self.cron and self.planned == NEVER))

    @property
    def dates(self) -> tuple[float, int | None, str, str]:
        """The fields that define the timer's schedule."""
        return self.at, self.every, self.cron, self.zone


class FinishedRow(TableRow, frozen=True):
    """The record that a one-shot timer has run, keyed by its date and name."""

    at: float


class ChangeRow(TableRow, frozen=True):
    """The keys that one entry changed, with their values; None for a deleted one.

    The pairs stay encoded. Tuples that are created and freed at the same rate trigger no garbage
    collection. But once a snapshot kept the old ones alive, a single collection would traverse the
    whole history.
    """

    revision: int
    items: Raw
    size_bytes: int


class Head(Struct, array_like=True):
    """The part of the replicated state that is not in a table.

    Attributes:
        revision: the revision of the last command, which is the index of its entry plus `base`.
        time: the cluster time of the last command.
        is_ready: false after a restore or disaster recovery, until ticks have ended the old leases.
        date: the latest wall-clock date by which timers have run. `dated_at` is the cluster time of
            the last tick that had a date, or None if there is no such date.
        cut: changes up to this revision are forgotten.
        first_change: the number of the oldest history row. `end_change` follows the newest.
        forgotten: runs of one-shot timers up to this date may no longer be recorded.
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
    forgotten: float = -1.0

    @property
    def trusted_date(self) -> float | None:
        """`date`, or None if no tick has had one."""
        return None if self.dated_at is None else self.date
