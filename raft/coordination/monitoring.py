"""The metrics and problems of timers, jobs and limits, which a `Durable` class has too."""

from __future__ import annotations

import json
from collections.abc import Iterator
from shlex import quote
from typing import Final

from raft.ops.problems.kinds import Problem, check, declare
from raft.ops.problems.storage import QUOTA_WARNING_SHARE
from raft.ops.status.node import Queue, Status

METRICS: Final = {
    ("queues", "queue"): (
        ("queue_waiting_jobs", "waiting", "Jobs that wait for a worker."),
        ("queue_delayed_jobs", "delayed", "Jobs that wait for their delay or backoff."),
        ("queue_running_jobs", "running", "Jobs that a worker has."),
        ("queue_failed_jobs", "failed", "Jobs without attempts left."),
        ("queue_oldest_seconds", "oldest_seconds", "How long the oldest waiting job has waited."),
    ),
    ("limits", "limit"): (
        ("limit_used", "used", "How much of each limit is used."),
        ("limit_maximum", "limit", "The value of each limit."),
    ),
}
"""See `raft.ops.application_metrics.LISTS`."""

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
