"""The metrics and problems of a `Durable` class: its methods, tables, indexes and migrations.

The class's declarations bound the number of series. Passes are summed by their method, because
their names often have a date or an id.
"""

from __future__ import annotations

from collections.abc import Iterator
from shlex import quote
from typing import Final

from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.problems.phrases import cluster_option, config_path
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

METRICS: Final = {
    ("methods", "method"): (
        ("method_calls_total", "calls", "Calls that this node has run; sum them over the nodes."),
        ("method_refusals_total", "refusals", "The calls that ended with a refusal."),
        ("method_failures_total", "failures", "The calls that failed or were interrupted."),
    ),
    ("tables", "table"): (
        ("table_rows", "rows", "The number of rows."),
        ("table_bytes", "size_bytes", "The table's part of `raft_state_bytes`."),
    ),
    ("indexes", "index"): (
        ("index_entries", "entries", "The number of entries."),
        ("index_bytes", "size_bytes", "The index's part of `raft_state_bytes`."),
        ("index_failed_rows", "failed_rows", "Rows left out, because the function raises."),
        ("index_duplicates", "duplicates", "Entries of a unique index that repeat a value."),
        ("index_broken_references", "broken_references", "Entries that refer to a missing row."),
    ),
    ("schedules", "method"): (
        ("schedule_last_timestamp_seconds", "last_at", "The planned date of the last run."),
        ("schedule_next_timestamp_seconds", "next_at", "The planned date of the next run."),
    ),
    ("passes", "method"): (
        ("pass_rows", "total", "The rows that the running passes had at their start."),
        ("pass_done_rows", "done", "The rows for which those passes have taken effect."),
        ("pass_refused_rows", "refused", "The rows that those passes have skipped by a refusal."),
        ("pass_failed_rows", "failed", "The rows that have failed in those passes."),
    ),
}
"""See `raft.ops.application_metrics.LISTS`."""

INDEX_FAULT: Final = declare("index-fault", "warning", 340, "An index of {id} does not work")


@check_running
def _index_fault(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if member.index_fault:
        effect = f"If it leads, calls that use the index fail: {member.index_fault}."
        remedy = (
            "Deploy to no other node. Restart it with a corrected release, or the previous one."
        )
        yield INDEX_FAULT.at(member.id, effect, (remedy, ""))


INDEXING_ROWS: Final = 20_000
"""A node indexes fewer rows within about a second."""
INDEXING: Final = declare("indexing", "warning", 360, "{id} is building its indexes")


@check_running
def _indexing(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if member.unindexed_rows > INDEXING_ROWS:
        effect = f"{member.unindexed_rows:,} rows are left. If it leads, calls wait for them."
        yield INDEXING.at(member.id, effect, ("Wait before you restart another node.", ""))


_UNFIT_ROWS: Final = {
    "failed_rows": "{} has {:,} row(s) for which its function fails.",
    "duplicates": "{} is unique, but has {:,} duplicate(s).",
    "broken_references": "{} has {:,} reference(s) to missing rows.",
}
INDEX_ROWS: Final = declare("index-rows", "warning", 370, "Some rows do not fit an index")


@check
def _index_rows(status: Status) -> Iterator[Problem]:
    if unfit := [it for it in status.indexes if any(map(it.get, _UNFIT_ROWS))]:
        yield INDEX_ROWS.at(
            "",
            " ".join(
                text.format(it["name"], it[at])
                for it in unfit
                for at, text in _UNFIT_ROWS.items()
                if it.get(at)
            ),
            (
                "The nodes' logs name a row. Correct the function, or the rows:",
                "raft data set TABLE KEY VALUE",
            ),
        )


MIGRATION: Final = declare(
    "migration",
    "warning",
    300,
    "A migration has failed or is refused, so the switch did not happen",
)


@check
def _failed_migration(status: Status) -> Iterator[Problem]:
    if error := status.migration_error:
        yield MIGRATION.at(
            "",
            f"The previous version is still in force, and the data is unchanged: {error}.",
            (
                (
                    f"If a row is the cause, the log of {status.id} names it. Only the previous "
                    "release can change it, so restart one voter with that release. When that "
                    "voter leads, correct the row:"
                ),
                "raft data set TABLE KEY VALUE",
            ),
            (
                f"If the migration is wrong, correct it, and try it, with {status.id} stopped:",
                f"raft replay --config {quote(config_path(status, status.id))} --migrate",
            ),
            (
                "Then deploy the new release to every node, and try the switch again:",
                f"raft upgrade finalize{cluster_option(status)}",
            ),
        )


UNUSABLE_FIELDS: Final = declare(
    "unusable-fields", "critical", 150, "Calls that use some fields of the class fail"
)


@check
def _unusable_fields(status: Status) -> Iterator[Problem]:
    is_migrating = any(each.migration == "running" for each in status.members)
    if status.unusable_fields and status.role == "leader" and not is_migrating:
        run = (
            "Once every node has the release with their migration, run it:",
            f"raft upgrade finalize{cluster_option(status)}",
        )
        yield UNUSABLE_FIELDS.at(
            "",
            f"The leader's code expects {', '.join(status.unusable_fields)} in another form than "
            "the stored one. The data is unchanged. No timer runs until the migration has.",
            *([] if status.migration_error else [run]),
            ("To serve without the migration, restart one voter with the previous release.", ""),
        )


REHEARSAL: Final = declare(
    "rehearsal", "warning", 310, "The migration that {id} has rehearsed would fail"
)
SHRINKING: Final = declare(
    "shrinking", "warning", 320, "The migration that {id} has rehearsed removes or copies rows"
)
MIGRATING: Final = declare("migrating", "warning", 330, "{id} is running a migration")


@check_running
def _migration(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if member.migration:
        yield _migrating(member)


def _migrating(member: MemberStatus) -> Problem:
    id = member.id
    if error := member.rehearsal_error:
        return REHEARSAL.at(
            id,
            f"The data is unchanged, and the previous release can serve it: {error}.",
            (f"Deploy to no other node. If a row is the cause, the log of {id} names it.", ""),
            (f"Once you correct such a row, {id} tries again:", "raft data set TABLE KEY VALUE"),
            (f"Or restart {id} with a corrected release, or with the previous one.", ""),
        )
    if warning := member.rehearsal_warning:
        halt = f"If that is not intended, restart no other node, and roll {id} back.", ""
        return SHRINKING.at(id, f"When it runs, {warning}.", halt)
    if member.migration == "rehearsing":
        effect = "It is a rehearsal, which changes nothing."
        return MIGRATING.at(id, effect, ("Wait before you restart the next node.", ""))
    cancel = "Wait for it. To cancel it, restart one node with the previous release.", ""
    return MIGRATING.at(id, "Commands and timers wait until it ends; reads go on.", cancel)
