"""The problems of members whose versions of SQLite differ."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raft.ops.problems.kinds import Problem, check, check_running, declare
from raft.ops.problems.phrases import FINISH_SQLITE
from raft.ops.problems.upgrades import engines
from raft.ops.status.member import MemberStatus
from raft.ops.status.node import Status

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
