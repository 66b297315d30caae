"""Tells the followers in advance when a command may block the leader [RULES E13].

An election discards the running command, and a command that holds the GIL keeps the watchdog from
sending keepalives. So the leader asks the followers to wait before it runs code that it has not
yet seen to be quick, and before a command that may be the retry of one that cost an election.
"""

from __future__ import annotations

from typing import Final

from attrs import Factory, define

from raft.node.context import NodeContext
from raft.objects.reserved_names import CORRECTION, DATA

REMEMBERED_SECONDS: Final = 600.0
"""How long a command counts as slow after a slow run, plus ten times the length of that run."""


@define(eq=False)
class Notices:
    """What this node has learnt about the duration of each command, by its name.

    Attributes:
        quick: the commands that need no notice. A request of `raft data` always gets one, because
            any step of a large import may hold the GIL while its dicts grow.
        slow_seconds: the duration from which a run counts as slow.
    """

    context: NodeContext
    slow_seconds: float
    quick: set[str] = Factory(set)
    _slow: dict[str, tuple[float, float]] = Factory(dict)
    """The longest recent run of a command, and until when it is remembered."""
    _term_index: int = 0
    _seen: set[bytes] = Factory(set)

    def began_term(self) -> None:
        """Treat the next command of each existing session as a possible retry."""
        self._seen = set()
        self._term_index = self.context.replica.last_applied

    def may_retry(self, session: bytes) -> bool:
        """Return whether this is the first command in this term of a session from before it."""
        if session in self._seen or int.from_bytes(session[:8], "little") > self._term_index:
            return False
        self._seen.add(session)
        return True

    def give(self, name: str) -> None:
        """Ask the followers to wait for `busy_timeout`, or twice the longest run of `name`."""
        busy_seconds = self.context.settings.options.busy_timeout_seconds
        if busy_seconds:
            seconds = max(busy_seconds, 2 * self._slow.get(name, (0, 0))[0])
            self.context.calls.watchdog.announce(seconds)

    def record(self, name: str, began: float, now: float) -> None:
        """Learn from a run that had a notice, or was slow."""
        longest, until = self._slow.get(name, (0.0, now))
        if now - began > self.slow_seconds:
            longest = max(longest, now - began)
            self._slow[name] = longest, now + REMEMBERED_SECONDS + 10 * longest
            self.quick.discard(name)
        elif name and name not in (CORRECTION, DATA) and now >= until:
            self._slow.pop(name, None)
            self.quick.add(name)
