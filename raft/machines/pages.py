"""The sorted storage of the key-value store, whose steps do not get slower as it grows.

Keys are partitioned by range into small dicts, called pages. A single dict of three million keys
would stall the node at every resize. The garbage collector does not traverse pages, because keys
and values are bytes. A snapshot shares the pages, and a shared page is copied before its next
change.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Final

from raft.machines.encoded import Stored

PAGE_KEYS: Final = 256
"""A page is split when it has this number of keys."""

PAGE_KEY_BYTES: Final = 4 << 20
"""A page is also split at about this many bytes of keys, since a scan must sort them."""

KEY_OVERHEAD_BYTES: Final = 128
"""The overhead counted per key, besides its bytes and its value. The quota depends on it."""

Page = dict[bytes, Stored]


class Pages:
    """An ordered map from bytes to encoded values.

    Attributes:
        count: the number of keys.
        size_bytes: an estimate of their memory use, which is the same on every node.
    """

    __slots__ = ("_firsts", "_is_shared", "_pages", "count", "size_bytes")

    def __init__(self) -> None:
        # Invariant: no page is empty, unless it is the only one.
        self._pages: list[Page] = [{}]
        # The lower bound of each page but the first.
        self._firsts: list[bytes] = []
        # For each page, whether a snapshot may hold it.
        self._is_shared = bytearray(1)
        self.count = 0
        self.size_bytes = 0

    def get(self, key: bytes) -> Stored | None:
        """Return the value under `key`, if there is one."""
        return self._pages[bisect_right(self._firsts, key)].get(key)

    def put(self, key: bytes, value: Stored, most_bytes: int = 0) -> bool:
        """Store `value` under `key`, and return True.

        Returns False, and stores nothing, if the write would increase `size_bytes` beyond
        `most_bytes`. A `most_bytes` of 0 means no limit.
        """
        at = bisect_right(self._firsts, key)
        page = self._copied(at) if self._is_shared[at] else self._pages[at]
        old = page.get(key)
        growth = len(value) + (len(key) + KEY_OVERHEAD_BYTES if old is None else -len(old))
        if growth > 0 and 0 < most_bytes < self.size_bytes + growth:
            return False
        page[key] = value
        self.size_bytes += growth
        if old is None:
            self.count += 1
            if len(page) >= PAGE_KEYS or (len(page) - 1) * len(key) > PAGE_KEY_BYTES:
                self._split(at)
        return True

    def put_leading(self, pairs: list[tuple[bytes, bytes]], most_bytes: int) -> int:
        """Store pairs like `put` until one is refused, and return the number stored."""
        firsts, pages, is_shared = self._firsts, self._pages, self._is_shared
        for count, (key, value) in enumerate(pairs):
            at = bisect_right(firsts, key)
            page = pages[at]
            old = page.get(key)
            if old is None or is_shared[at]:
                if not self.put(key, value, most_bytes):
                    return count
                continue
            if growth := len(value) - len(old):
                if growth > 0 and 0 < most_bytes < self.size_bytes + growth:
                    return count
                self.size_bytes += growth
            page[key] = value
        return len(pairs)

    def delete(self, key: bytes) -> bool:
        """Delete `key`, and return whether it existed."""
        at = bisect_right(self._firsts, key)
        if key not in self._pages[at]:
            return False
        page = self._copied(at) if self._is_shared[at] else self._pages[at]
        self.size_bytes -= len(page.pop(key)) + len(key) + KEY_OVERHEAD_BYTES
        self.count -= 1
        if not page and self._firsts:
            del self._pages[at], self._is_shared[at], self._firsts[max(at - 1, 0)]
        elif len(page) == PAGE_KEYS // 8:
            # Rebuild the page, because a dict does not shrink when keys are deleted.
            self._pages[at] = dict(page.items())
        return True

    def extend(self, keys: list[bytes], values: list[bytes]) -> None:
        """Store many values. This is fast if the keys are sorted and follow all existing keys."""
        if keys != sorted(keys) or min(keys[:1], default=b"") <= max(self._pages[-1], default=b""):
            for key, value in zip(keys, values, strict=True):
                self.put(key, value)
            return
        if not self.count:
            self._is_shared = bytearray()
            self._pages = []
        step = max(1, PAGE_KEYS * 5 // 8)
        for at in range(0, len(keys), step):
            page: Page = dict(zip(keys[at : at + step], values[at : at + step], strict=True))
            if self._pages:
                self._firsts.append(keys[at])
            self._pages.append(page)
            self._is_shared.append(False)
            self.count += len(page)
        self.size_bytes += sum(map(len, keys + values)) + len(keys) * KEY_OVERHEAD_BYTES

    def since(self, low: bytes) -> Iterator[tuple[bytes, Stored]]:
        """Yield keys and values from `low` on, in order. Do not modify the map meanwhile."""
        for at in range(bisect_right(self._firsts, low), len(self._pages)):
            page = self._pages[at]
            keys = sorted(page)
            for key in keys[bisect_left(keys, low) :]:
                yield key, page[key]

    def share(self) -> list[Page]:
        """Return the pages in order, and mark them copy-on-write so that they stay unchanged."""
        self._is_shared = bytearray(b"\1" * len(self._pages))
        return self._pages.copy()

    def _copied(self, at: int) -> Page:
        page = self._pages[at] = self._pages[at].copy()
        self._is_shared[at] = False
        return page

    def _split(self, at: int) -> None:
        page = self._pages[at]
        keys = sorted(page)
        half = len(keys) // 2
        self._pages[at : at + 1] = [
            {key: page[key] for key in part} for part in (keys[:half], keys[half:])
        ]
        self._firsts.insert(at, keys[half])
        self._is_shared.insert(at, False)
