"""The routing of requests between a class and the coordination machine that shares its log.

A call of the class is `[name]` or `[name, {arguments}]`. With `{"if": [...], "then": [...]}` as a
third element, it runs only if the conditions are true, and the operations are applied with it, as
in `commit`. Any other request that begins with a coordination verb goes to the coordination
machine.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from datetime import timedelta
from itertools import chain
from typing import Any, Final

from raft.coordination.machine import checks
from raft.coordination.machine.machine import COMMANDS, QUERIES
from raft.errors import CommandError

VERBS: Final = frozenset({*COMMANDS.functions, *QUERIES.functions})


def is_for_coordination(words: Any, calls: Collection[str]) -> bool:
    """Return whether a request is one of coordination, and not one of the class's `calls`."""
    if type(words) is not list or not words or type(verb := words[0]) is not str:
        return False
    if verb not in VERBS:
        return False
    return verb not in calls if len(words) == 1 else type(words[1]) is not dict or verb == "limits"


def checked_name(word: object) -> str:
    """Return the checked name of a timer or queue, which may be a member of a StrEnum."""
    try:
        return checks.name(str.__str__(word) if isinstance(word, str) else word)
    except UnicodeError:
        raise CommandError("bad-key", "a name must not have a lone surrogate") from None


def checked_seconds(name: str, given: object) -> float:
    """Return the checked delay of a timer or job."""
    if type(given) not in (int, float):
        remedy = "its total_seconds()" if isinstance(given, timedelta) else "an int or a float"
        raise CommandError("bad-value", f"{name} is a {type(given).__name__}; give {remedy}")
    return checks.seconds(name, given)


class BothViews:
    """The chunks of both snapshots. `close` releases coordination's view even if it is unread."""

    def __init__(self, first: Iterator[bytes], view: Any) -> None:
        self._chunks: Iterator[bytes] = chain(first, view)
        self.close: Callable[[], None] = view.close
        self._view = view

    def give_up(self) -> None:
        """Abandon the snapshot."""
        self._view.give_up()
        self._chunks = self._view

    def __iter__(self) -> BothViews:
        return self

    def __next__(self) -> bytes:
        return next(self._chunks)
