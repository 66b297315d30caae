"""Problems of the application's ticks, commands and observers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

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
            (
                "Get the command with a client's get_entry(), and check the data that it touched.",
                "",
            ),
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
