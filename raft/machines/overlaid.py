"""A dict that can be read as it was while it changes: the view costs nothing to take.

While a view is open the dict does not change, and new values go into a second dict, the
overlay, that lies over it for all readers but the view. When the view is done, the
overlay is poured back, a slice at a time. Copying the dict instead would stop the node
for 40 ms for each million keys.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from typing import Final

from raft.machines.sorted_keys import Key, SortedKeys

POUR_KEYS: Final = 500
"""The number of keys that a slice pours back; more only if as many are written meanwhile."""

# More keys than there can be.
_ALL: Final = 1 << 62


class Overlaid:
    """A dict with views, and keys in order.

    Attributes:
        written: where to store: `overlaid.written[key] = value`. It is the dict itself, or
            the overlay while there is one; never keep it. A value in it is the current one, but
            a key that it lacks may lie below.
    """

    __slots__ = (
        "_base",
        "_deleted",
        "_is_dropped",
        "_keys",
        "_overlay",
        "_overlay_keys",
        "_reader",
        "_readers",
        "written",
    )

    def __init__(self, values: dict[Key, object] | None = None) -> None:
        self._base: dict[Key, object] = {} if values is None else values
        self._keys = SortedKeys(self._base)
        self.written: dict[Key, object] = self._base
        # None if new values go straight to the base.
        self._overlay: dict[Key, object] | None = None
        self._overlay_keys = SortedKeys({})
        # The keys of the base that were deleted while there is an overlay; it may have them again.
        self._deleted: dict[Key, None] = {}
        # The number of the open view, or 0; and of the last one that was opened.
        self._reader = 0
        self._readers = 0
        # Whether `drain` has left its work to a view.
        self._is_dropped = False

    def __contains__(self, key: Key) -> bool:
        return key in self.written or (key in self._base and key not in self._deleted)

    def __len__(self) -> int:
        base, deleted = self._base, self._deleted
        added = sum(key not in base or key in deleted for key in self._overlay or ())
        return len(base) - len(deleted) + added

    def get(self, key: Key) -> object:
        """Return the value under `key`, or None."""
        overlay = self._overlay
        if overlay is not None and (key in overlay or key in self._deleted):
            return overlay.get(key)
        return self._base.get(key)

    def own(self, key: Key) -> object:
        """Return the value under `key` if it may be changed in place, else None.

        While there is an overlay, the values below it may be in a view.
        """
        return self.written.get(key)

    def delete(self, key: Key) -> bool:
        """Remove `key`; tell whether it was there."""
        if key not in self:
            return False
        overlay = self._overlay
        if overlay is None:
            self._keys.discard(key)
            del self._base[key]
            return True
        if key in overlay:
            self._overlay_keys.discard(key)
            del overlay[key]
        if key in self._base and key not in self._deleted:
            self._keys.hide(key)
            self._deleted[key] = None
        return True

    def starting(self, prefix: Key, after: Key | None) -> Iterator[tuple[Key, object]]:
        """Yield keys and values in order, as `SortedKeys.starting`; change nothing meanwhile."""
        overlay = self._overlay
        if overlay is None:
            for key in self._keys.starting(prefix, after):
                yield key, self._base[key]
            return
        last: Key | None = None
        below = self._keys.starting(prefix, after)
        above = self._overlay_keys.starting(prefix, after)
        for key in heapq.merge(below, above):
            if key != last:
                last = key
                yield key, self.get(key)

    def prepare(self, count: int) -> bool:
        """Put up to `count` keys in order for `starting`; tell whether all are."""
        return self._keys.take_in(count) and self._overlay_keys.take_in(count)

    def view(self, chunks: Callable[[dict[Key, object]], Iterator[bytes]]) -> OverlaidView:
        """Open a view: `chunks` of the dict as it is, while it changes.

        Raises:
            RuntimeError: another one is open; exhaust or close it first.
        """
        if self._reader:
            raise RuntimeError("a snapshot is being read already; finish or close it first")
        self._pour(_ALL)
        self._readers += 1
        self._reader = self._readers
        self._overlay = {}
        self._overlay_keys = SortedKeys(self._overlay)
        self.written = self._overlay
        return OverlaidView(self, self._reader, chunks(self._base))

    def drain(self, count: int) -> bool:
        """Drop up to `count` keys of a dict that is not used again; tell whether any are left.

        Dropping a large dict at once would stop the node. A dict that a view reads, or that has
        an overlay, is drained by that view at its end.
        """
        base = self._base
        if self._reader or self._overlay is not None:
            self._is_dropped = True
            return False
        for _ in range(min(count, len(base))):
            base.popitem()
        return bool(base) or self._keys.drain(count)

    def drain_dropped(self, count: int) -> bool:
        """Go on with a `drain` that was left to a view; tell whether any keys are left."""
        return self._is_dropped and self.drain(count)

    def release(self, reader: int) -> None:
        """Let the base change again: view number `reader` is closed."""
        if reader == self._reader:
            self._reader = 0

    def pour(self, count: int) -> int:
        """Pour up to `count` keys back if no view is open; return how many are left."""
        if self._reader or self._overlay is None:
            return 0
        self._pour(count)
        return 0 if self._overlay is None else len(self._overlay) + len(self._deleted)

    def _pour(self, count: int) -> None:
        overlay, base = self._overlay, self._base
        if overlay is None:
            return
        # Deletions go first: the overlay may have a newer value under the same key.
        deletions = min(count, len(self._deleted))
        for _ in range(deletions):
            key, _ = self._deleted.popitem()
            self._keys.discard_hidden(key)
            del base[key]
        for _ in range(min(count - deletions, len(overlay))):
            key, value = overlay.popitem()
            self._overlay_keys.popped(key)
            base[key] = value
        if not overlay and not self._deleted:
            self._overlay = None
            self.written = base


class OverlaidView:
    """The chunks of an `Overlaid` at one moment; then empty ones while the overlay is poured back.

    Close it if it is given up. One without any reference closes itself.
    """

    __slots__ = ("_chunks", "_count", "_left", "_owner", "_reader")

    def __init__(self, owner: Overlaid, reader: int, chunks: Iterator[bytes]) -> None:
        self._owner = owner
        self._reader = reader
        self._chunks: Iterator[bytes] | None = chunks
        self._count = POUR_KEYS
        # The number of keys that the slice before left; at first there was none.
        self._left = _ALL

    def __iter__(self) -> OverlaidView:
        return self

    def __next__(self) -> bytes:
        if self._chunks is not None:
            for chunk in self._chunks:
                return chunk
            self._chunks = None
            self._owner.release(self._reader)
        left = self._owner.pour(self._count)
        if not left:
            if self._owner.drain_dropped(POUR_KEYS):
                return b""
            raise StopIteration
        if left > self._left - self._count // 2:
            # Writing is nearly as fast as pouring: without larger slices it might not end.
            self._count *= 2
        self._left = left
        return b""

    def give_up(self) -> None:
        """Give up reading: empty chunks follow, while the overlay is poured back."""
        if self._chunks is not None:
            self._chunks = None
            self._owner.release(self._reader)

    def close(self) -> None:
        """Give up reading; the overlay is poured back at once."""
        self._chunks = None
        self._owner.release(self._reader)
        self._owner.pour(_ALL)

    def __del__(self) -> None:
        self.close()
