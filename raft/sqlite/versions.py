"""Which built-in version applies while a subclass's own version is active.

Up to version 4, a subclass shared its numbers with the built-in machine, and took the next ones for
its own changes. Those numbers are in logs, so they cannot bring later built-in results as well.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from inspect import getattr_static
from typing import Any, Final

from raft.errors import StateMachineFailed

LAST_SHARED: Final = 4
NEWEST: Final = 6

VERSION_KEYS: Final = {5: b"builtin", 6: b"builtin6"}
"""For each built-in version, the key of a note with an active version that has had its results."""


class DefaultVersion:
    """A class attribute that is the newest version only in an instance without an own `version`.

    On the class it stays 4, because programs define their own as `SQLiteDatabase.version + 1`.
    """

    def __get__(self, instance: object, owner: type | None = None) -> int:
        """Return the version for `instance`, which is None for an access through the class."""
        if instance is None or has_own_version(instance):
            return LAST_SHARED
        return builtin_version(NEWEST, steps_of(instance))


def has_own_version(machine: object) -> bool:
    """Return whether a subclass, or the instance itself, defines `version`."""
    return not isinstance(getattr_static(machine, "version"), DefaultVersion)


def steps_of(machine: Any) -> Mapping[int, int]:
    """Return the versions of `machine` that bring a built-in one above 4."""
    # An own `apply` may rely on any result of version 4, such as the writes before its exception.
    if has_own_version(machine) or machine._needs_preview:
        return dict(machine.builtin_versions)
    return {version: version for version in VERSION_KEYS}


def builtin_version(active: int, steps: Mapping[int, int]) -> int:
    """Return the built-in version for `active`. `steps` maps own versions to those they bring."""
    found = min(active, LAST_SHARED)
    for own, builtin in steps.items():
        if own <= active and builtin > found:
            found = builtin
    return found


def refuse_other_results(
    own: Callable[..., Iterable[Any]], steps: Mapping[int, int], name: str
) -> None:
    """Raise `StateMachineFailed` if the class `name` would apply the database's log differently."""
    had = {
        int(note): version
        for version, key in VERSION_KEYS.items()
        for (note,) in own("SELECT value FROM _raft_notes WHERE key = ?", [key])
    }
    if any(builtin_version(active, steps) < version for active, version in had.items()):
        last = max(had)
        raise StateMachineFailed(
            f"{name} has its own apply or version, and so would give the results of "
            f"SQLiteDatabase's version {builtin_version(last, steps)}, but this database has had "
            f"those of version {had[last]}; set builtin_versions = {had} in the class, and number "
            f"its own changes from {last + 1}"
        )
