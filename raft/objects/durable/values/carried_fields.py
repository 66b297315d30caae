"""The fields that a caller or worker has received with a record, and that its class lacks.

It sends them back when that record is an argument. So a process of the old release that loads,
changes and saves a row keeps the fields of the new one.
"""

from __future__ import annotations

from sys import getrefcount
from typing import Any, Final, NamedTuple

LEAST_RECORDS: Final = 1000


class Carried(NamedTuple):
    """Plain values by their stored names, and those among them that are unset."""

    fields: dict[str, Any]
    unset: list[str]


class CarriedFields:
    """Finds them by the identity of a record. Many records have no `__dict__` or weak reference.

    Attributes:
        absent: for each class, its own fields that were missing in a record that this process got.
            Any value of such a field may have been computed from the default in that record.
    """

    def __init__(self) -> None:
        self.absent: dict[type, frozenset[str]] = {}
        self._by_id: dict[int, tuple[object, Carried]] = {}
        self._most = LEAST_RECORDS

    def keep(self, record: object, carried: Carried) -> None:
        """Remember the fields for as long as something else refers to `record`."""
        if len(self._by_id) >= self._most:
            probe = (object(),)
            unused = getrefcount(probe[0])
            for at, pair in self._by_id.copy().items():
                if getrefcount(pair[0]) <= unused:
                    self._by_id.pop(at, None)
            self._most = max(LEAST_RECORDS, len(self._by_id) * 5 // 4)
        self._by_id[id(record)] = record, carried

    def of(self, record: object) -> Carried | None:
        """Return what `keep` was given for `record`, or None."""
        return self._by_id.get(id(record), (None, None))[1]


CARRIED_FIELDS: Final = CarriedFields()
