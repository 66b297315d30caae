"""The leader's copy of a table, which sorts its changes only if a command needs their order."""

from __future__ import annotations

from typing import Any, cast

from raft.objects.durable.state.store import Store
from raft.objects.table import MISSING, SortedRows


class BufferedRows:
    """Behaves like a fork of `SortedRows`. Until a scan or a count, its changes are in a dict."""

    def __init__(self, rows: SortedRows) -> None:
        self._rows, self._changed = rows.fork(), dict[bytes, Any]()
        self.exchange: Any = self._changed.__setitem__
        self._last_key: bytes | None = None
        self._last_row: Any = None

    def get(self, key: bytes) -> Any:
        """See `SortedRows`. A command that reads a row and then writes it searches only once."""
        if key in self._changed:
            return self._changed[key]
        if key != self._last_key:
            self._last_key, self._last_row = key, self._rows.get(key)
        return self._last_row

    def deleted(self, key: bytes) -> None:
        """Forget a key that was only ever in the dict. No entry would count its memory."""
        if self._rows.get(key) is MISSING:
            self._changed.pop(key, None)

    def _sorted(self) -> SortedRows:
        rows = self._rows
        for key, row in self._changed.items():
            rows.exchange(key, row)
        self._changed.clear()
        self.get, self.exchange = rows.get, rows.exchange  # type: ignore[method-assign]
        return rows

    count = property(lambda self: self._sorted().count)
    forwards = property(lambda self: self._sorted().forwards)
    backwards = property(lambda self: self._sorted().backwards)
    fork = property(lambda self: self._sorted().fork)
    frozen = property(lambda self: self._sorted().frozen)


class BufferedStore(Store):
    """A store of such tables."""

    @classmethod
    def of(cls, store: Store) -> Store:
        """Return an independent copy of `store`."""
        copy = cls({name: cast("SortedRows", BufferedRows(rows)) for name, rows in store.items()})
        copy.size_bytes = store.size_bytes
        copy.copy_indexes(store)
        return copy

    def deleted(self, name: str, key: bytes) -> None:
        """See `Store`."""
        if isinstance(rows := cast("object", self[name]), BufferedRows):
            rows.deleted(key)

    def __missing__(self, name: str) -> SortedRows:
        return self.setdefault(name, cast("SortedRows", BufferedRows(SortedRows())))
