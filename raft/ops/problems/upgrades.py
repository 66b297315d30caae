"""Problems of releases and version switches."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

from raft.ops.problems.kinds import Problem, check, declare
from raft.ops.problems.phrases import names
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


@check
def _paused_switch(status: Status) -> Iterator[Problem]:
    # The format of the status forces this word: a switch that has failed is a problem of its own.
    if "switch" in status.paused and not status.migration_error:
        yield SWITCH_PAUSED.at("", "The nodes still behave as the previous version.", _AFTER_SKIP)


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
                f"The source of its state machine differs from that on {others}. What only "
                "one of the two releases can do may fail.",
                (
                    "Finish the deploy, or install the present release on the host that missed it.",
                    "",
                ),
            )
