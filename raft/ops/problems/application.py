"""Problems of the application's ticks, observers, indexes, timers, jobs and limits."""

from __future__ import annotations

import json
from collections.abc import Iterator
from shlex import quote
from typing import Final

from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.problems.storage import QUOTA_WARNING_SHARE
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Queue, Status

TICKS: Final = declare("ticks", "warning", 280, "The ticks of the state machine do not work")


@check_running
def _ticks(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if error := member.tick_error:
        remedy = (
            "Correct the class and deploy it. A change of what apply() does with a tick needs a "
            'new version, or the nodes refuse the code; see "Write a state machine" in the manual.'
        )
        yield TICKS.at("", f"{error}.", (remedy, ""))


FAILED_COMMAND_SECONDS: Final = 3600
FAILED_COMMAND: Final = declare(
    "failed-command", "warning", 275, "A command has raised an exception in the last hour"
)


@check
def _failed_command(status: Status) -> Iterator[Problem]:
    age_seconds = status.failed_command_seconds
    if age_seconds is not None and age_seconds < FAILED_COMMAND_SECONDS:
        yield FAILED_COMMAND.at(
            "",
            f"The latest of {status.failed_command_count:,} is {status.failed_command}. What such "
            "a command has changed before its exception stays changed, on all nodes.",
            ("Check the data that the command has touched. `raft log show` lists it.", ""),
            (
                (
                    "Let apply() check a command first, and raise CommandError for a bad one. That "
                    'change needs a new version; see "Write a state machine" in the manual.'
                ),
                "",
            ),
        )


OBSERVER: Final = declare(
    "observer", "warning", 350, "An observer or the leader's service fails on {id}"
)


@check_running
def _failing_observer(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if member.observer_error:
        yield OBSERVER.at(
            member.id,
            f"{member.observer_error}. So the application may not do its work, or keep its ports "
            "closed, although the node is ready.",
            ("Stop a deploy that is in progress. The node's log has the traceback.", ""),
            ("Remove its cause, or restart the node with a corrected or the previous release.", ""),
            ("If the leader's service fails only on that host, let another lead:", "raft transfer"),
        )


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


TIMERS: Final = declare("timers", "warning", 410, "Timers are failing")


@check
def _timers(status: Status) -> Iterator[Problem]:
    if not (count := status.failing_timer_count) or status.timers_held:
        return
    scheduled = (
        "Correct or unschedule each timer of a client that has an error or no next date:",
        "raft coordination timers",
    )
    if status.timer_count is None:
        yield TIMERS.at("", f"{count:,} timer(s) were refused or cannot run.", scheduled)
    else:
        yield TIMERS.at(
            "",
            f"The commands of {count:,} timer(s) have failed, were skipped or cannot run. The "
            "other timers still run.",
            (
                "List them with their errors; the nodes' logs give the source line:",
                "raft timers list --failing",
            ),
            ("Correct the data, or deploy corrected code. Each is retried by itself.", ""),
            scheduled,
        )


BACKLOG_SECONDS: Final = 600
BACKLOG_JOBS: Final = 10_000
"""So many waiting jobs are a backlog if their age is unknown."""
TIMERS_HELD: Final = declare(
    "timers-held", "warning", 380, "Timers and jobs are held since a restore"
)
BACKLOG: Final = declare("backlog", "warning", 400, "Jobs are waiting for workers")


@check
def _waiting_jobs(status: Status) -> Iterator[Problem]:
    if status.timers_held:
        yield TIMERS_HELD.at(
            "",
            "No timer, schedule or pass runs, and no worker gets a job.",
            ("See what would run, and cancel what must not:", "raft timers list"),
            ("Then, unless this cluster is only a copy, end the hold:", "raft timers release"),
        )
    elif late := [each for each in status.queues if _is_backlog(each)]:
        late.sort(key=lambda each: -each["waiting"])
        named = "; ".join(map(_describe_backlog, late[:5]))
        yield BACKLOG.at(
            "",
            f"{named}{'; and more' if late[5:] else ''}.",
            ("Start the workers, or add more. To follow the queues:", "raft coordination queues"),
        )


def _is_backlog(queue: Queue) -> bool:
    seconds = queue["oldest_seconds"]
    return queue["waiting"] >= BACKLOG_JOBS if seconds is None else seconds >= BACKLOG_SECONDS


def _describe_backlog(queue: Queue) -> str:
    age = f" for up to {seconds // 60:,} min" if (seconds := queue["oldest_seconds"]) else ""
    return f"{queue['waiting']:,} waiting in {queue['name']}{age}, and {queue['running']:,} running"


JOBS: Final = declare("jobs", "warning", 430, "Jobs have failed")


@check
def _failed_jobs(status: Status) -> Iterator[Problem]:
    if counts := status.failed_jobs:
        named = ", ".join(f"{count:,} in {queue}" for queue, count in list(counts.items())[:5])
        more = ", and more" if len(counts) > 5 else ""
        queue = quote(next(iter(counts))) if len(counts) == 1 else "QUEUE"
        yield JOBS.at(
            "",
            f"They have used up their attempts, and are not offered again: {named}{more}.",
            ("List them; the workers' logs have the cause:", f"raft coordination failed {queue}"),
            ("Once that is corrected, retry them:", f"raft coordination retry {queue} --all"),
        )


LIMIT: Final = declare("limit", "warning", 390, "A limit is nearly or fully used")


@check
def _limits(status: Status) -> Iterator[Problem]:
    limits = status.limits
    near = {it["name"]: it for it in limits if it["used"] >= QUOTA_WARNING_SHARE * it["limit"]}
    if not near:
        return
    used = ", ".join(f"{it['used']:,} of {it['limit']:,} {name}" for name, it in near.items())
    effect = f"In use: {used}. A command that would exceed a limit is refused."
    remedy = []
    if "items" in near and (queues := status.queues):
        longest = max(queues, key=lambda it: it["waiting"] + it["delayed"] + it["failed"])
        effect += f" Items are jobs, and the longest queue listed is {longest['name']}."
        remedy.append(("Check that each queue has workers:", "raft coordination queues"))
    if near.pop("class_timers", None):
        remedy.append(("Replace timers for single rows with a schedule:", "raft timers list"))
    if doubled := {name: 2 * max(it["used"], it["limit"]) for name, it in near.items()}:
        raised = "raft write " + quote(json.dumps(["limits", doubled]))
        remedy.append(("Remove what you do not need, or raise the limit if memory allows:", raised))
    yield LIMIT.at("", effect, *remedy)
