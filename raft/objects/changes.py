"""The recent changes of one node's object, for its observers and for proxies that follow it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import field, frozen
from twisted.logger import Logger

from raft.runtime.observer_calls import call_observer

_log = Logger()

KEPT_KEYS: Final = 10_000
"""The number of changed keys that a node remembers. A proxy that missed more rereads everything."""

QUERY: Final = "$changes"
"""The query `[QUERY, revision, history]` waits for a change: `[revision, history, keys]`."""

Key = tuple[str, Any]


@frozen
class Change:
    """What one or more commands have changed.

    Attributes:
        revision: the log index of the last of them; the same on every node.
        keys: pairs of a field's name and a key of that table, or None for a field that is no table.
            It is None if anything may have changed: at the beginning, after a restore, or after
            more than 10,000 changes.
    """

    revision: int
    keys: tuple[Key, ...] | None
    _history: int = field(default=0, repr=False, eq=False)


class ChangeLog:
    """Remembers which keys recent commands changed, for observers and waiting proxies.

    Only `revision` and `history` are replicated.

    Attributes:
        revision: the index of the last command that has changed something.
        history: an id that changes at each disaster recovery, after which indexes may repeat.
        has_news: whether waiting queries must be checked again.
    """

    def __init__(self) -> None:
        self.revision = self.history = 0
        self.has_news = False
        self._keys: deque[tuple[int, Key]] = deque(maxlen=KEPT_KEYS)
        self._known_from = 0
        self._observers: list[_Observer] = []

    def add(self, revision: int, keys: list[Key]) -> None:
        """Record that the command at log index `revision` changed `keys`, and wake observers."""
        for key in keys:
            self._keys.append((revision, key))
        self.revision, self.has_news = revision, True
        for observer in self._observers:
            observer.wake()

    def reset(self, revision: int, history: int) -> None:
        """Forget the recorded keys, and notify observers that anything may have changed."""
        self._keys.clear()
        self._known_from, self.history = revision, history
        for observer in self._observers:
            observer.last = Change(-1, None)
        self.add(revision, [])

    def since(self, revision: int, history: int) -> Change:
        """Return a `Change` with the keys that changed after `revision`.

        Its `keys` are None if they are no longer all known, or if `history` is not the current id.
        """
        kept = self._keys
        known_from = kept[0][0] if len(kept) == KEPT_KEYS else self._known_from
        if history != self.history or revision < known_from:
            return Change(self.revision, None, self.history)
        keys = []
        for at, key in reversed(kept):
            if at <= revision:
                break
            keys.append(key)
        return Change(self.revision, tuple(dict.fromkeys(reversed(keys))), self.history)

    def pass_observers(self, other: ChangeLog) -> None:
        """Let the observers follow `other`, which replaces this log."""
        other._observers = self._observers
        for observer in self._observers:
            observer._changes = other

    def observe(self, clock: Any, callback: Callable[[Change], object]) -> Callable[[], None]:
        """See `Replicated.observe`."""
        observer = _Observer(self, clock, callback)
        self._observers.append(observer)

        def stop() -> None:
            if observer in self._observers:
                self._observers.remove(observer)
                if observer.call is not None:
                    observer.call.cancel()

        return stop


class _Observer:
    def __init__(self, log: ChangeLog, clock: Any, callback: Callable[[Change], object]) -> None:
        self._changes, self._clock, self._callback = log, clock, callback
        self.last = Change(log.revision, None, log.history)
        self.call: Any = None

    def wake(self) -> None:
        if self.call is None:
            self.call = self._clock.callLater(0, self._notify)

    def _notify(self) -> None:
        self.call = None
        self.last = self._changes.since(self.last.revision, self.last._history)
        log = partial(_log.failure, "An observer of a replicated object has failed")
        call_observer(self._clock, self._callback, self.last, log)
