"""A node's local bookkeeping for its waiting queries. No replicated state depends on it.

A *topic* is a string that a query waits for; see `IWaitingStateMachine`.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Collection
from typing import Final

from attrs import Factory, define

MOST_TOPICS: Final = 1 << 17

ANY_REVISION: Final = "revision"
"""The topic that every command changes."""

HISTORY: Final = "history"
"""The topic of all watches. It changes whenever half of the history has been replaced."""


@define(eq=False)
class ChangedTopics:
    """The topics that have changed, and the revision ranges in which watched names did not change.

    Writes to other keys may replace the whole history while a watch waits. The record that its name
    did not change lets the watch continue anyway, and saves searching those revisions. Only this
    node has that record, so the watch is also sent a newer revision before its own leaves the
    history.

    Attributes:
        aged: a watch at a revision older than this is answered without waiting.
        rows_left: the number of rows that the history may gain before `aged` is advanced again.
        bytes_left: the same limit in bytes.
    """

    aged: int = 0
    rows_left: int = 0
    bytes_left: int = 0
    _changed: dict[str, None] | None = Factory(lambda: {ANY_REVISION: None})
    quiet: OrderedDict[str, tuple[int, int | None]] = Factory(OrderedDict)
    """By name, the revisions (after, until) without a change. An `until` of None means now."""

    def touch(self, topic: str) -> None:
        """Record that `topic` has changed."""
        if self._changed is not None:
            self._changed[topic] = None
            if len(self._changed) > MOST_TOPICS:
                self._changed = None

    def taken(self) -> Collection[str] | None:
        """Return and reset the set of topics that have changed since the last call.

        None means that all topics count as changed.
        """
        changed, self._changed = self._changed, {ANY_REVISION: None}
        return changed

    def forget(self) -> None:
        """Treat every topic as changed, and drop the records of unchanged names."""
        self._changed = None
        self.quiet.clear()

    def age(self, revision: int, limits: dict[str, int]) -> None:
        """Wake all watches, so that their clients advance to `revision` before history is lost.

        This is due again when half of the history that `limits` allows has been replaced.
        """
        self.aged = revision
        self.rows_left, self.bytes_left = limits["history"] // 2, limits["history_bytes"] // 2
        self.touch(HISTORY)

    def watch(self, name: str, after: int) -> str:
        """Record that `name` has not changed since revision `after`, and return its topic."""
        since, until = self.quiet.pop(name, (after, None))
        self.quiet[name] = (min(since, after) if until is None else after), None
        if len(self.quiet) > MOST_TOPICS:
            self.touch("key " + self.quiet.popitem(last=False)[0])
        return "key " + name

    def quiet_until(self, name: str, after: int, newest: int) -> int:
        """Return the last revision up to which `name` is known not to have changed since `after`.

        `name` is a watched key or directory. The result is `after` if nothing is known, and
        `newest`, the current revision, if it is still unchanged.
        """
        since, until = self.quiet.get(name, (after, after))
        return after if after < since else max(after, newest if until is None else until)

    def wrote(self, key: str, revision: int) -> None:
        """Record a write to `key`, and wake the watches of that key and of its directories.

        Their ranges of revisions without a change end just before `revision`.
        """
        name = key
        while self.quiet:
            since, until = self.quiet.get(name, (0, 0))
            if until is None:
                self.quiet[name] = since, revision - 1
                self.touch("key " + name)
            if not name:
                return
            name = name[: name.rfind("/", 0, -1) + 1]
