"""Sorted sets of keys, and a sorted index of a dict's keys that adds no cost to writes."""

from __future__ import annotations

import gc
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, Generic, TypeVar

Key = str | bytes
T = TypeVar("T")

BLOCK_KEYS: Final = 32
"""The number of keys in a sorted block, which is split when it has twice as many."""

UNSORTED_KEYS: Final = 4000
"""The most keys that are sorted at once."""

YOUNG_BLOCKS: Final = 500
"""A set with more blocks than this runs a young garbage collection after this many replacements."""

_ALL: Final = 1 << 62


class Blocks(Generic[T]):
    """An ordered set in blocks: all keys of a block are smaller than all of the next one.

    A sorted block is a tuple. The garbage collector stops tracking a tuple of plain keys, whereas
    traversing lists would take 25 ms per million keys in every full collection.

    `append` leaves blocks unsorted, as lists. Until `sort` has finished them, the set can only
    grow.
    """

    __slots__ = ("_blocks", "_firsts", "_replaced", "_unsorted")

    def __init__(self) -> None:
        # Invariant: no block is empty, unless it is the only one.
        self._blocks: list[Any] = [()]
        # The lower bound of each block but the first.
        self._firsts: list[Any] = []
        # A key of each block that may be unsorted.
        self._unsorted: list[T] = []
        self._replaced = 0

    def __bool__(self) -> bool:
        return bool(self._blocks[0])

    def __iter__(self) -> Iterator[T]:
        for block in self._blocks:
            yield from block

    @property
    def first(self) -> T:
        """The smallest key of a set that is not empty."""
        key: T = self._blocks[0][0]
        return key

    @property
    def last(self) -> T:
        """The greatest key of a set that is not empty."""
        key: T = self._blocks[-1][-1]
        return key

    @property
    def is_sorted(self) -> bool:
        """Whether every block is sorted, so that no appended key is out of order."""
        return not self._unsorted

    def add(self, key: Any) -> None:
        """Add a key."""
        at = bisect_right(self._firsts, key)
        block = self._blocks[at]
        if type(block) is list:
            self.append(key)
            return
        position = bisect_left(block, key)
        if position < len(block) and block[position] == key:
            return
        keys = [*block]
        keys.insert(position, key)
        if len(keys) < 2 * BLOCK_KEYS:
            self._replace(at, tuple(keys))
        else:
            self._split(at, tuple(keys), BLOCK_KEYS)

    def append(self, key: Any) -> None:
        """Add a new key without sorting. In bulk, this and `sort` are twice as fast as `add`."""
        at = bisect_right(self._firsts, key)
        block = self._blocks[at]
        if type(block) is not list:
            block = self._blocks[at] = [*block]
            self._unsorted.append(key)
        block.append(key)
        if len(block) >= UNSORTED_KEYS:
            block.sort()
            self._split(at, block, UNSORTED_KEYS // 2)
            self._unsorted += (block[0], block[-1])

    def sort(self, count: int) -> None:
        """Sort the blocks that have unsorted keys, stopping after about `count` keys."""
        while self._unsorted and count > 0:
            at = bisect_right(self._firsts, self._unsorted.pop())
            block = self._blocks[at]
            if type(block) is list:
                self._split(at, tuple(sorted(block)), BLOCK_KEYS)
                count -= len(block)

    def _replace(self, at: int, block: tuple[T, ...]) -> None:
        self._blocks[at] = block
        if len(self._blocks) > YOUNG_BLOCKS:
            # A tuple that replaces another does not count towards the collector's threshold. Young
            # tuples would pile up until a single collection traversed the whole set.
            self._replaced += 1
            if self._replaced % YOUNG_BLOCKS == 0 and gc.isenabled():
                gc.collect(0)

    def _split(self, at: int, keys: Any, size: int) -> None:
        self._blocks[at : at + 1] = [keys[i : i + size] for i in range(0, len(keys), size)]
        self._firsts[at:at] = keys[size::size]

    def discard(self, key: Any) -> bool:
        """Remove a key, and return whether it was present."""
        at = bisect_right(self._firsts, key)
        block = self._blocks[at]
        position = bisect_left(block, key)
        if position == len(block) or block[position] != key:
            return False
        if len(block) > 1 or not self._firsts:
            self._replace(at, block[:position] + block[position + 1 :])
        else:
            del self._blocks[at], self._firsts[max(at - 1, 0)]
        return True

    def since(self, low: Any) -> Iterator[T]:
        """Yield the keys from `low` on, in order. Do not modify the set meanwhile."""
        first = bisect_right(self._firsts, low)
        yield from self._blocks[first][bisect_left(self._blocks[first], low) :]
        for at in range(first + 1, len(self._blocks)):
            yield from self._blocks[at]

    def after(self, low: Any) -> Iterator[T]:
        """Yield the keys greater than `low`, in order."""
        return (key for key in self.since(low) if key != low)

    def starting(self, prefix: Any, after: Any) -> Iterator[T]:
        """Yield the keys that begin with `prefix` and are greater than `after`, in order."""
        is_first = after is None or after < prefix
        keys: Iterator[Any] = self.since(prefix) if is_first else self.after(after)
        for key in keys:
            if not key.startswith(prefix):
                return
            yield key

    def drain(self, count: int) -> bool:
        """Free about `count` keys of a discarded set, and return whether any are left."""
        while self._firsts and count > 0:
            self._firsts.pop()
            count -= len(self._blocks.pop())
        return bool(self._firsts)


class SortedKeys:
    """A lazily sorted index of a dict's keys. Keys of type str and bytes are sorted separately.

    Storing into the dict needs no call to this class. A dict keeps insertion order, so the keys
    that are new to the index are the dict's last ones, and their number is the difference in
    length. The next query collects them, and sorts them either at once or a few at a time with
    `take_in`. Only deletions must be reported, with `discard`.

    A million keys take a few milliseconds to collect, and about a second to sort.
    """

    __slots__ = ("_bytes", "_dirty", "_gone", "_known", "_strs", "_values")

    def __init__(self, values: dict[Key, object]) -> None:
        self._values = values
        self._begin()

    def _begin(self) -> None:
        self._strs: Blocks[Key] = Blocks()
        self._bytes: Blocks[Key] = Blocks()
        # The number of the dict's keys that are known here: always the oldest ones.
        self._known = 0
        # The keys that have been collected, but not yet sorted into the blocks.
        self._dirty: list[Key] = []
        # How often each key must still be removed from the blocks or from `_dirty`.
        self._gone: dict[Key, int] = {}

    @property
    def _is_settled(self) -> bool:
        return not (self._dirty or self._gone) and self._strs.is_sorted and self._bytes.is_sorted

    def discard(self, key: Key) -> None:
        """Remove `key` from the index. Call this just before deleting it from the dict."""
        if not self._known:
            return
        if self._is_settled:
            self._known -= self._blocks_of(key).discard(key)
        elif len(self._gone) + len(self._dirty) > 2 * len(self._values) + UNSORTED_KEYS:
            # There has been no query for a long time, and rebuilding is cheaper than catching up.
            self._begin()
        else:
            self.hide(key)
            self.discard_hidden(key)

    def hide(self, key: Key) -> None:
        """Stop yielding `key`, although it stays in the dict until `discard_hidden`."""
        self._gone[key] = self._gone.get(key, 0) + 1

    def discard_hidden(self, key: Key) -> None:
        """Forget a hidden `key`, which is being deleted from the dict."""
        if self._known:
            self._collect()
            self._known -= 1
        else:
            self._take_gone(key)

    def popped(self, key: Key) -> None:
        """Forget `key`, which was the dict's newest and has been removed."""
        if len(self._values) < self._known:
            self.discard(key)

    def take_in(self, count: int) -> bool:
        """Sort about `count` more new keys into the index, and return whether it is complete."""
        self._collect()
        dirty, gone = self._dirty, self._gone
        place = Blocks.append if len(dirty) > UNSORTED_KEYS else Blocks.add
        for _ in range(min(count, len(dirty))):
            key = dirty.pop()
            if not gone or not self._take_gone(key):
                place(self._blocks_of(key), key)
        if dirty:
            return False
        self._strs.sort(count)
        self._bytes.sort(count)
        if self._strs.is_sorted and self._bytes.is_sorted:
            for _ in range(min(count, len(gone))):
                key, _ = gone.popitem()
                self._blocks_of(key).discard(key)
        return self._is_settled

    def starting(self, prefix: Key, after: Key | None) -> Iterator[Key]:
        """Yield the keys of `prefix`'s type that begin with it and are greater than `after`.

        The dict must not change during the iteration.
        """
        self.take_in(_ALL)
        yield from self._blocks_of(prefix).starting(prefix, after)

    def drain(self, count: int) -> bool:
        """Free some keys of a discarded dict, and return whether any are left."""
        del self._dirty[-count:]
        return self._strs.drain(count) or self._bytes.drain(count) or bool(self._dirty)

    def _blocks_of(self, key: Key) -> Blocks[Key]:
        return self._strs if isinstance(key, str) else self._bytes

    def _collect(self) -> None:
        fresh = len(self._values) - self._known
        if fresh > 0:
            self._dirty += islice(reversed(self._values), fresh)
            self._known = len(self._values)

    def _take_gone(self, key: Key) -> bool:
        count = self._gone.pop(key, 0)
        if count > 1:
            self._gone[key] = count - 1
        return count > 0
