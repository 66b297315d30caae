"""The callers with other types that one node has served. Nothing here is replicated."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

from raft.codec import UNREADABLE
from raft.errors import CommandError
from raft.internal_interfaces import OtherCallers
from raft.objects.durable.methods.description import Difference, compare
from raft.objects.durable.methods.operations import Operation

ACTIVE_SECONDS: Final = 60.0
"""How long the status shows a caller after its last call."""
MOST_VARIANTS: Final = 512
MOST_NAMES: Final = 20
CACHED_BYTES: Final = 64 << 10
"""A longer description is compared anew in each call, so that callers cannot fill the memory."""


class Registry:
    """Compares each description once, and remembers its last use. Any thread may call it."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._cached = lru_cache(MOST_VARIANTS)(_variant)
        self._last_calls: dict[tuple[str, str], float] = {}
        """The time of the last call, for each key of `OtherCallers` and each name in it."""

    def method_for(self, method: Operation, description: object) -> Operation:
        """Return `method` as it serves a caller, or raise `CommandError`."""
        if type(description) is not bytes:
            raise _malformed()
        find = self._cached if len(description) <= CACHED_BYTES else _variant
        found, names = find(method, description)
        if len(self._last_calls) > MOST_VARIANTS * MOST_NAMES:
            self._last_calls = {}
        self._last_calls.update(dict.fromkeys(names, self._clock()))
        return found

    def active(self) -> OtherCallers | None:
        """Return how the recent callers differ, or None if none does."""
        since = self._clock() - ACTIVE_SECONDS
        found: dict[str, list[str]] = {}
        for (key, name), time in self._last_calls.copy().items():
            if time > since:
                found.setdefault(key, []).append(name)
        return OtherCallers(**{at: _first(it) for at, it in found.items()}) if found else None


def _variant(method: Operation, description: bytes) -> tuple[Operation, list[tuple[str, str]]]:
    try:
        difference = compare(method.name, method.roots, description)
    except (*UNREADABLE, LookupError):
        raise _malformed() from None
    other = copy.copy(method)
    other.gives_marks = difference.needs_marks
    other.difference = difference if difference.gaps else None
    return other, _names_in(difference, method.name)


def _names_in(difference: Difference, method: str) -> list[tuple[str, str]]:
    groups = {
        "lacked_fields": difference.lacked,
        "extra_fields": difference.extra,
        "other_types": difference.retyped,
    }
    names = [(key, each) for key, group in groups.items() for each in _first(group)]
    return [("methods", method), *names] if names else []


def _first(names: Iterable[str]) -> list[str]:
    return sorted(names)[:MOST_NAMES]


def _malformed() -> CommandError:
    return CommandError("bad-command", 'the term "types" of this call is malformed; leave it out')
