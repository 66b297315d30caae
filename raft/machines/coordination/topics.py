"""What one node notes for the queries that wait at it. No replicated state depends on it."""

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
    """The topics that have changed, and the revisions in which watched names have not.

    Other keys may push the whole history out while a watch waits. The note that its name was quiet
    lets it go on all the same, and spares it the search through those revisions. Only this
    node has that note, so the watch also gets a newer revision before the history passes its own.

    Attributes:
        aged: a watch that knows an older revision is answered without waiting.
        rows_left: the rows that the history may get until that happens again.
        bytes_left: the same for their size.
    """

    aged: int = 0
    rows_left: int = 0
    bytes_left: int = 0
    _changed: dict[str, None] | None = Factory(lambda: {ANY_REVISION: None})
    quiet: OrderedDict[str, tuple[int, int | None]] = Factory(OrderedDict)
    """A name had no change after the first revision, up to the second one; None is up to now."""

    def touch(self, topic: str) -> None:
        """Note that `topic` has changed."""
        if self._changed is not None:
            self._changed[topic] = None
            if len(self._changed) > MOST_TOPICS:
                self._changed = None

    def taken(self) -> Collection[str] | None:
        """Return the topics that have changed since the last call; None for all."""
        changed, self._changed = self._changed, {ANY_REVISION: None}
        return changed

    def forget(self) -> None:
        """Count everything as changed."""
        self._changed = None
        self.quiet.clear()

    def age(self, revision: int, limits: dict[str, int]) -> None:
        """Let all watches learn of `revision`."""
        self.aged = revision
        self.rows_left, self.bytes_left = limits["history"] // 2, limits["history_bytes"] // 2
        self.touch(HISTORY)

    def watch(self, name: str, after: int) -> str:
        """Note that `name` has not changed after a revision; return its topic."""
        since, until = self.quiet.pop(name, (after, None))
        self.quiet[name] = (min(since, after) if until is None else after), None
        if len(self.quiet) > MOST_TOPICS:
            self.touch("key " + self.quiet.popitem(last=False)[0])
        return "key " + name

    def quiet_until(self, name: str, after: int, newest: int) -> int:
        """Return the last revision up to which `name` is known to be as it was at `after`."""
        since, until = self.quiet.get(name, (after, after))
        return after if after < since else max(after, newest if until is None else until)

    def wrote(self, key: str, revision: int) -> None:
        """End the quiet of `key` and of its directories."""
        name = key
        while self.quiet:
            since, until = self.quiet.get(name, (0, 0))
            if until is None:
                self.quiet[name] = since, revision - 1
                self.touch("key " + name)
            if not name:
                return
            name = name[: name.rfind("/", 0, -1) + 1]
