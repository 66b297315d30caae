"""Problems of releases, version switches and migrations."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.problems.phrases import FINISH_SQLITE, names
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

_AFTER_SKIP: Final = "Correct the state machine or the data, and then restart each node.", ""
TICKS_PAUSED: Final = declare(
    "ticks-paused", "warning", 270, "Ticks are paused, because one was skipped"
)


@check
def _paused_ticks(status: Status) -> Iterator[Problem]:
    if "ticks" in status.paused:
        yield TICKS_PAUSED.at("", "Nothing expires, and no timer runs.", _AFTER_SKIP)


SWITCH_PAUSED: Final = declare(
    "switch-paused", "warning", 290, "The version switch is paused, because it was skipped"
)
MIGRATION: Final = declare(
    "migration",
    "warning",
    300,
    "A migration has failed or is refused, so the switch did not happen",
)


@check
def _switch(status: Status) -> Iterator[Problem]:
    if error := status.migration_error:
        yield MIGRATION.at(
            "",
            f"The previous version is still in force, and the data is unchanged: {error}.",
            (
                "If it has failed, correct it or the data, and try it first on a stopped node:",
                "raft replay --config NODE.toml --migrate",
            ),
            ("Once every node has the correction, try the switch again:", "raft upgrade finalize"),
        )
    elif "switch" in status.paused:
        yield SWITCH_PAUSED.at("", "The nodes still behave as the previous version.", _AFTER_SKIP)


UNUSABLE_FIELDS: Final = declare(
    "unusable-fields", "critical", 150, "Calls that use some fields of the class fail"
)


@check
def _unusable_fields(status: Status) -> Iterator[Problem]:
    is_migrating = any(each.migration == "running" for each in status.members)
    if status.unusable_fields and status.role == "leader" and not is_migrating:
        run = (
            "Once every node has the release with their migration, run it:",
            "raft upgrade finalize",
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


ENGINES: Final = declare("engines", "warning", 440, "The nodes run different versions of SQLite")


@check
def _different_engines(status: Status) -> Iterator[Problem]:
    found = engines(status)
    if len(set(found.values())) > 1:
        named = ", ".join(f"{id} has {engine}" for id, engine in found.items())
        yield ENGINES.at(
            "",
            f"{named}. A node that differs from the leader pauses at the next write.",
            (FINISH_SQLITE, ""),
        )


ENGINE_PAUSED: Final = declare(
    "engine-paused", "warning", 435, "{id} is paused because of its version of SQLite"
)


@check_running
def _paused_engine(status: Status, member: MemberStatus) -> Iterator[Problem]:
    if member.engine_paused:
        consent = (
            "To accept that it may store other rows, restart it with allow_other_sqlite = true "
            "under [node]."
        )
        leaders = engines(status).get(status.leader or "")
        is_alike = member.engine == leaders and member.id != status.leader
        wait = "Wait until it has received the leader's snapshot."
        yield ENGINE_PAUSED.at(
            member.id,
            "It stores the log, but runs no command and answers no query, because its rows could "
            "differ from those of the other nodes. Its log grows meanwhile.",
            (wait if is_alike else f"{FINISH_SQLITE} Or give it its former version again.", ""),
            (consent, ""),
        )


def engines(status: Status) -> dict[str, str]:
    """Return the version of SQLite of each member that has one."""
    return {each.id: each.engine for each in status.members if each.engine}


OTHER_RELEASE: Final = declare(
    "other-release", "warning", 450, "{id} runs another release of the application"
)


@check
def _releases(status: Status) -> Iterator[Problem]:
    """Yield a problem for each running member whose release is not that of the most."""
    # Of releases that are equally common, the leader's counts as the cluster's.
    running = sorted(status.running, key=lambda each: each.id != status.leader)
    releases = {it.id: found for it in running if (found := it.application_release)}
    for usual, _ in Counter(releases.values()).most_common(1):
        others = names(sorted(id for id in releases if releases[id] == usual))
        for id in (id for id in releases if releases[id] != usual):
            yield OTHER_RELEASE.at(
                id,
                f"The source of its state machine differs from that on {others}. Calls and "
                "schedules that the leader's release lacks do not work.",
                (
                    "Finish the deploy, or install the present release on the host that missed it.",
                    "",
                ),
            )
