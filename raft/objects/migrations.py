"""Migrations: methods that change the state of a class once, at the switch to a new version.

A migration may rewrite millions of rows in one entry. So it keeps no undo log: the leaves of the
tables are frozen before it, and put back if it raises. Its effects are a checksum of its result.
"""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from raft.errors import BadConfiguration
from raft.objects.schema import Schema
from raft.objects.values import BadValue

Function = TypeVar("Function", bound=Callable[[Any], None])

_VERSION: Final = "_raft_migration"


class ChangedTwice(Exception):
    """Two migrations of one switch have changed the field that the exception names.

    The schema of a release that a cluster leaves out is unknown. Its migration can therefore write
    data of a later release, through a helper, which the later migration would then count again.
    """


def migration(version: int) -> Callable[[Function], Function]:
    """Mark a method that changes the stored data for `version` of the class.

    It runs once on every node, when the cluster switches from a lower version, and must be
    deterministic. It can read the fields that this release retires. If it raises, all its changes
    are undone and the switch does not happen.

    Never remove the method. Once each node has a snapshot from after the switch, its body may
    become `raise NotImplementedError`; an older backup then stays at its own version.
    """
    if type(version) is not int or version < 2:
        raise BadConfiguration("write @migration(2), with the version for which it runs")

    def mark(function: Function) -> Function:
        setattr(function, _VERSION, version)
        return function

    return mark


def migrations_of(kind: Any) -> dict[int, Any]:
    """Return the migrations of a class by version; raise `BadConfiguration` for a wrong one."""
    found: dict[int, Any] = {}
    for name, member in inspect.getmembers_static(kind, lambda each: hasattr(each, _VERSION)):
        version, path = getattr(member, _VERSION), f"{kind.__name__}.{name}()"
        is_plain = inspect.isfunction(member) and not (
            inspect.iscoroutinefunction(member) or inspect.isgeneratorfunction(member)
        )
        if not is_plain or len(inspect.signature(member).parameters) != 1:
            raise BadConfiguration(f"{path}: a migration is a plain method without arguments")
        if version > kind._version:
            raise BadConfiguration(f"{path}: write `version={version}` in the class statement")
        if version in found:
            raise BadConfiguration(f"{path}: version {version} has another migration; join the two")
        found[version] = member
    return dict(sorted(found.items()))


def due(migrations: Mapping[int, Any], before: Schema, after: Schema) -> dict[int, Any]:
    """Return the migrations to run at the switch from `before` to `after`, by version, in order."""
    return {each: migrations[each] for each in after.migrations if each > before.version}


def check_versions(name: str, own: Schema, stored: Schema) -> None:
    """Raise `BadConfiguration` for a new migration to a version that the cluster has reached."""
    for version in own.migrations:
        if version <= stored.version and version not in stored.migrations:
            raise BadConfiguration(
                f"{name} has a new migration to version {version}, and the cluster has version "
                f"{stored.version} already; give the class and the migration version "
                f"{stored.version + 1}"
            )


def between(before: Schema, after: Schema) -> Schema:
    """Return the schema under which migrations run: the new one, with the retired fields."""
    return replace(after, state=before.state | after.state)


def failure_text(function: Any, error: Exception) -> str:
    """Return a message that names a failed migration, its exception's class and the line.

    The exception's text may hold secrets, so it is included only for a `BadValue`.
    """
    if type(error) is ChangedTwice:
        return (
            f"the migration {function.__name__}() changes the field {error}, as an earlier one of "
            "this switch does; install the release of the earlier migration first, and finalize it"
        )
    frames = traceback.extract_tb(error.__traceback__)
    own = [
        each for each in frames if each.filename == inspect.unwrap(function).__code__.co_filename
    ]
    place = f" in {own[-1].filename}:{own[-1].lineno}" if own else ""
    detail = f" ({error})" if type(error) is BadValue else ""
    return f"the migration {function.__name__}() raised {type(error).__name__}{place}{detail}"
