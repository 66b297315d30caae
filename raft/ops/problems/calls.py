"""The problems that the application's calls cause on a node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raft.ops.problems.kinds import Problem, check_running, declare
from raft.ops.status.fields import Facts
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

SLOW_CALL_SECONDS: Final = 1.0
"""A slow call below this duration is shown as an event on the page, but not as a problem."""


def describe_call(call: Facts) -> str:
    """Name a slow call into a state machine, with its duration and index."""
    verb = "has run for" if call["is_running"] else "took"
    verb = "was interrupted after" if call.get("was_interrupted") else verb
    return f"{call['method']}() {verb} {call['seconds']:.2f} s at index {call['index']:,}"


SLOW_CALL: Final = declare("slow-call", "warning", 510, "The state machine of {id} is slow")
_OF_SLOW_CALLS: Final = "If this recurs, divide the work into smaller commands or queries."
_OF_SLOW_METHODS: Final = {
    "restore": "If this recurs, let a hand-written class restore in steps: IGradualStateMachine.",
    "snapshot": "If this recurs, let a hand-written class produce its chunks gradually.",
}


@check_running
def _slow_call(_: Status, member: MemberStatus) -> Iterator[Problem]:
    id = member.id
    if (call := member.slow_call) and call["seconds"] >= SLOW_CALL_SECONDS:
        remedy = _OF_SLOW_METHODS.get(call["method"], _OF_SLOW_CALLS)
        if call.get("was_interrupted"):
            remedy = f"The log of {id} names its line; correct the code there."
        effect = f"{describe_call(call)}. The node answers no request during such a call."
        yield SLOW_CALL.at(id, effect, (remedy, ""))


PAUSED_CALLS: Final = declare(
    "paused-calls", "warning", 490, "{id} refuses calls that keep failing"
)


@check_running
def _paused_calls(_: Status, member: MemberStatus) -> Iterator[Problem]:
    id = member.id
    if paused := member.paused_calls:
        text = "{method}(): {calls} are refused for {seconds} s more."
        yield PAUSED_CALLS.at(
            id,
            " ".join(text.format(**each) for each in paused),
            (f"The log of {id} says where they hung or crashed. Correct that, and deploy.", ""),
            (f"To end the pause at once, restart {id}. timings.call_timeout = 0 prevents it.", ""),
        )


BLOCKING_QUERY: Final = declare(
    "blocking-query", "warning", 500, "A long query keeps other calls of {id} waiting"
)


@check_running
def _blocking_queries(_: Status, member: MemberStatus) -> Iterator[Problem]:
    id = member.id
    if queries := member.blocking_queries:
        yield BLOCKING_QUERY.at(
            id,
            ". ".join(queries) + ".",
            ("If it is safe beside other calls, mark it with @query(thread=True).", ""),
            ("Otherwise mark it with @query(thread=False), which ends this warning.", ""),
        )


ORPHANED_TIMERS: Final = declare(
    "orphaned-timers", "warning", 420, "Pending timers need a command that {id} lacks"
)


@check_running
def _orphaned_timers(_: Status, member: MemberStatus) -> Iterator[Problem]:
    id = member.id
    if commands := member.orphaned_commands:
        yield ORPHANED_TIMERS.at(
            id,
            f"A later release has started timers for {'(), '.join(commands)}(). They will fail.",
            (
                "Deploy a release that has the command before they are due, or find them:",
                "raft timers list",
            ),
            ("Then cancel each:", "raft timers cancel NAME"),
        )


OTHER_CALLERS: Final = declare(
    "other-callers", "warning", 610, "Callers of another release are using {id}"
)


@check_running
def _other_callers(_: Status, member: MemberStatus) -> Iterator[Problem]:
    if callers := member.other_callers:
        texts = {
            "lacked_fields": "They lack {}.",
            "extra_fields": "They have {}, which this node lacks.",
            "other_types": "They have another type for {}.",
            "methods": "In the last minute they have called {}.",
        }
        yield OTHER_CALLERS.at(
            member.id,
            " ".join(
                text.format(", ".join(callers[at])) for at, text in texts.items() if callers[at]
            ),
            ("Finish the plan of `raft release check` before you store a new kind of value.", ""),
        )
