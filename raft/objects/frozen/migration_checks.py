"""The migrations of a `Replicated` class, which every node runs at the switch to a new version.

A migration may rewrite millions of rows in one entry. So it keeps no undo log: the leaves of the
tables are frozen before it, and put back if it raises. Its effects are a checksum of its result.
"""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from raft.errors import BadConfiguration
from raft.internal_interfaces import NewerState
from raft.objects.frozen.schema import Schema
from raft.objects.frozen.values import safe_detail


def due(before: Schema, after: Schema) -> list[int]:
    """Return the versions of the migrations that the switch from `before` to `after` needs."""
    return [each for each in after.migrations if each > before.version]


def oldest(migrations: Mapping[int, Any]) -> int:
    """Return the lowest version of the data that code with these migrations can run.

    Once the body of a migration is deleted, the other methods no longer handle earlier data either.
    """
    deleted = (
        version
        for version, function in migrations.items()
        if inspect.unwrap(function).__code__.co_names == ("NotImplementedError",)
    )
    return max(deleted, default=1)


def check_bodies(name: str, migrations: Mapping[int, Any], stored: Schema) -> None:
    """Raise `NewerState` if `stored` needs a migration whose body has been deleted."""
    if stored.version < (version := oldest(migrations)):
        raise NewerState(
            f"{name} cannot replay the stored data: it has version {stored.version}, and the body "
            f"of the migration {migrations[version].__name__}() is deleted. Run the previous code "
            "until the node has a snapshot from after the switch (raft snapshot); with manual "
            "upgrades, raft upgrade finalize makes that switch"
        )


def check_versions(name: str, own: Schema, stored: Schema) -> None:
    """Raise `BadConfiguration` unless the switch from `stored` can run all new migrations.

    A switch runs at most one. The schema of a release that is left out is unknown, so its migration
    would lose what it writes to fields that were retired since, or fill those of later releases.
    """
    if len(versions := due(stored, own)) > 1:
        raise BadConfiguration(
            f"{name} has migrations to the versions {', '.join(map(str, versions))}, and the data "
            f"has version {stored.version}; a switch runs only one, so upgrade to the release of "
            f"version {versions[0]} first"
        )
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
    """Return a message that names a failed migration, its exception's class and the line."""
    frames = traceback.extract_tb(error.__traceback__)
    own = [
        each for each in frames if each.filename == inspect.unwrap(function).__code__.co_filename
    ]
    place = f" in {own[-1].filename}:{own[-1].lineno}" if own else ""
    detail = safe_detail(error)
    return f"the migration {function.__name__}() raised {type(error).__name__}{place}{detail}"
