"""Checksums of the data in a state machine's attributes.

The order of a set or a plain dict does not count, and a list equals a tuple. Objects of a process
are left out, and so is whatever cannot be pickled. Unless a checksum is *exact*, equal numbers and
dates have the same one, such as 5 and 5.0.
"""

from __future__ import annotations

import copyreg
import sqlite3
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection, Iterable
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from zlib_ng.zlib_ng import crc32

from raft.replica.check.attributes import (
    ATOMS,
    attributes,
    fields,
    has_only_fields,
    is_model,
    is_of_process,
    is_overlaid,
)

DATABASE: Final = "database"
"""Begins the checksum of an SQLite database in memory, which has no first state to go back to."""

Checksums = dict[str, str]
"""By the name of an attribute."""

_NO_DATA: Final = "-"
_SEQUENCES: Final = (list, tuple, deque)
_SETS: Final = (set, frozenset)
_BY_REPR: Final = ATOMS - {float, bytes}
_SLICE: Final = 256
"""A longer sequence is read in slices, because a text for all of it could fill the memory."""


def checksums(machine: object, left_out: Collection[str] = (), is_exact: bool = True) -> Checksums:
    """Return a checksum of each attribute that has data. It reads the whole state."""
    values = attributes(machine).items()
    found = {at: checksum(it, machine, is_exact) for at, it in values if at not in left_out}
    return {name: it for name, it in found.items() if it != _NO_DATA}


def checksum(value: object, machine: object = None, is_exact: bool = True) -> str:
    """Return the checksum of one value. It does not follow references to `machine`."""
    return _Walk(machine, is_exact).whole(value)


def values_differ(one: object, other: object, is_exact: bool = True) -> bool:
    """Return whether the data in two values differs."""
    return checksum(one, None, is_exact) != checksum(other, None, is_exact)


@lru_cache(maxsize=1024)
def is_record(kind: Any) -> bool:
    """Return whether its attributes describe an object, and not its own way of being pickled."""
    is_default = (kind.__reduce_ex__, kind.__reduce__) == (object.__reduce_ex__, object.__reduce__)
    # The attributes of pandas have caches, and change with a round trip through pickle.
    is_default &= not str(kind.__module__).startswith("pandas")
    return (is_default and has_only_fields(kind)) or is_model(kind)


def _short(text: str) -> str:
    if len(text) < 64:
        return text
    return blake2b(text.encode(errors="surrogatepass"), digest_size=12).hexdigest()


def _by_value(value: float | Decimal | datetime) -> str:
    """Return the same text for equal values. A Decimal equals no float, since they do not mix."""
    if isinstance(value, float):
        return repr(int(value) if value.is_integer() else value)
    if isinstance(value, Decimal):
        return f"Decimal{value.as_integer_ratio() if value.is_finite() else value}"
    with suppress(OverflowError):
        value = value if value.utcoffset() is None else value.astimezone(UTC)
    return f"datetime{value}"


def _unordered(texts: Any) -> int:
    return sum(map(crc32, map(str.encode, texts)))


def _rows(connection: sqlite3.Connection) -> str:
    with suppress(Exception):
        if not connection.execute("PRAGMA database_list").fetchone()[2].startswith("/"):
            return f"{DATABASE}{_unordered(connection.iterdump())}"
    return _NO_DATA


class _Walk:
    """Describes a value by a short text.

    Where an object occurs within another one, only its own values stand for it, and it gets a turn
    of its own later. So links need no recursion, and the order of the visits does not matter.
    """

    def __init__(self, machine: object, is_exact: bool) -> None:
        self._machine = machine
        self._by_value = () if is_exact else (float, Decimal, datetime)
        self._seen: dict[int, object] = {}
        self._waiting: list[object] = []
        self._open: set[int] = set()
        self._is_within = self._has_links = False

    def whole(self, value: object) -> str:
        text, linked = self.text(value), set()
        while self._waiting:
            linked.add(self._record(self._waiting.pop()))
        return f"{text}+{_unordered(linked)}" if linked else text

    def text(self, value: Any) -> str:
        kind: Any = type(value)
        if kind in self._by_value:
            return _by_value(value)
        if kind is bytes or kind is bytearray:
            return f"bytes{len(value)}:{crc32(value)}"
        if kind in ATOMS:
            return _short(repr(value))
        if issubclass(kind, dict):
            return self._dict(value)
        if issubclass(kind, _SEQUENCES):
            tag = f"deque{value.maxlen}" if kind is deque else ""
            if len(value) <= _SLICE:
                return _short(tag + self._joined(value, value)).join("[]")
            rest = iter(value)
            return tag + self._long(value, iter(lambda: list(islice(rest, _SLICE)), []))
        if issubclass(kind, _SETS):
            return f"set{_unordered(self._items(value, value))}"
        if issubclass(kind, Enum):
            return self.text(value.value) if issubclass(kind, int | str) else repr(value)
        if value is self._machine or is_of_process(kind):
            return _NO_DATA
        if issubclass(kind, sqlite3.Connection):
            return _rows(value)
        if is_overlaid(kind):
            return self._dict(value._content())
        return self._link(value) if is_record(kind) else self._reduced(value)

    def _joined(self, owner: object, values: Any) -> str:
        is_flat = _BY_REPR.issuperset(map(type, values))
        return ",".join(map(repr, values) if is_flat else self._items(owner, values))

    def _long(self, owner: object, slices: Iterable[list[Any]]) -> str:
        digest = blake2b(digest_size=12)
        for each in slices:
            digest.update(f"{self._joined(owner, each)},".encode(errors="surrogatepass"))
        return digest.hexdigest().join("[]")

    def _items(self, owner: object, values: Any) -> list[str]:
        if id(owner) in self._open:
            return ["..."]
        self._open.add(id(owner))
        text = self.text
        found = [repr(it) if type(it) in _BY_REPR else text(it) for it in values]
        self._open.remove(id(owner))
        return [it for it in found if it != _NO_DATA] if _NO_DATA in found else found

    def _dict(self, value: Any) -> str:
        items, tag = value.items(), ""
        if type(value) is not dict and isinstance(value, defaultdict | Counter):
            # A look-up alone gives it an empty item, which is the same as none.
            items, tag = filter(itemgetter(1), items), "default"
        if _BY_REPR.issuperset(map(type, value.values())) and _BY_REPR.issuperset(map(type, value)):
            texts: Any = map(repr, items)
        elif id(value) in self._open:
            return "..."
        else:
            self._open.add(id(value))
            text = self.text
            pairs = (
                (
                    repr(key) if type(key) in _BY_REPR else text(key),
                    repr(it) if type(it) in _BY_REPR else text(it),
                )
                for key, it in items
            )
            texts = (f"({key}, {it})" for key, it in pairs if _NO_DATA not in (key, it))
        found = _short("".join(texts)) if type(value) is OrderedDict else _unordered(texts)
        self._open.discard(id(value))
        return f"{tag}{{{found}}}"

    def _link(self, value: object) -> str:
        if self._is_within:
            self._has_links = True
            return type(value).__name__
        outer, self._open = self._open, set()
        self._is_within, self._has_links = True, False
        text = self._record(value)
        self._is_within, self._open = False, outer
        if self._has_links and id(value) not in self._seen:
            self._seen[id(value)] = value
            self._waiting.append(value)
        return text

    def _record(self, value: object) -> str:
        return "object" + self._dict(fields(value))

    def _reduced(self, value: Any) -> str:
        """Describe an object of C code, or one that says itself what its data is."""
        if hasattr(type(value), "tolist"):
            # The scalars of numpy have that method too, but no length.
            if not getattr(value, "ndim", hasattr(value, "__len__")) or len(value) <= _SLICE:
                return self.text(value.tolist())
            starts = range(0, len(value), _SLICE)
            return self._long(value, (value[at : at + _SLICE].tolist() for at in starts))
        try:
            reduce = copyreg.dispatch_table.get(type(value))
            parts = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception:
            return _NO_DATA
        if isinstance(parts, str):
            return parts
        data = [*parts[1:3], *(list(each or ()) for each in parts[3:5])]
        return "object" + _short(",".join(self._items(value, data)))
