"""Compares a date with the wall clocks of the voters, which their health reports carry."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from attrs import Factory, define

from raft.node.context import NodeContext

TOLERANCE_SECONDS: Final = 3600.0


class ClockReport(msgspec.Struct, frozen=True):
    """A node's wall clock, and whether that has jumped ahead since the node started."""

    date: float = 0.0
    has_jumped: bool = False


@define(eq=False)
class Clocks:
    """The wall clocks of the members. `date` returns this node's, in seconds since 1970."""

    context: NodeContext
    date: Callable[[], float]
    _first_offset_seconds: float = Factory(
        lambda self: self.date() - self.context.clock(), takes_self=True
    )
    _heard: dict[str, tuple[ClockReport, float]] = Factory(dict)
    """The newest report of each member, with the monotonic time of its arrival."""

    @property
    def jumped_minutes(self) -> int:
        """How far this node's wall clock has been set ahead since the node started."""
        return round((self.date() - self.context.clock() - self._first_offset_seconds) / 60)

    def own(self) -> ClockReport:
        """Return the report of this node's clock."""
        return ClockReport(self.date(), 60 * self.jumped_minutes > TOLERANCE_SECONDS)

    def heard(self, sender: str, report: ClockReport | None) -> None:
        """Record a member's clock."""
        if report is None:
            self._heard.pop(sender, None)
        else:
            self._heard[sender] = report, self.context.clock()

    def _of_voters(self) -> dict[str, ClockReport]:
        """Return what each voter's clock shows at this moment, as far as that is known."""
        now, voters = self.context.clock(), self.context.server.configuration.voters
        heard = self._heard | {self.context.id: (self.own(), now)}
        return {
            id: ClockReport(report.date + now - arrived_at, report.has_jumped)
            for id, (report, arrived_at) in heard.items()
            if id in voters
        }

    def is_off(self, id: str) -> bool:
        """Return whether at least half of the voters' known clocks differ from that of `id`."""
        clocks = self._of_voters()
        if (own := clocks.get(id)) is None:
            return False
        differing = sum(abs(each.date - own.date) > TOLERANCE_SECONDS for each in clocks.values())
        return 2 * differing >= len(clocks)

    def vote(self, date: float) -> bool | None:
        """Return whether most voters' clocks have reached `date`, or None if that is uncertain.

        A single clock confirms nothing. Nor does one that has jumped, because a wrong time server
        sets all of them.
        """
        voters = self.context.server.configuration.voters
        behind = 0
        confirming = 0
        for report in self._of_voters().values():
            if report.date < date - TOLERANCE_SECONDS:
                behind += 1
            elif not report.has_jumped:
                confirming += 1
        if 2 * behind > len(voters):
            return False
        return True if confirming > 1 and 2 * confirming > len(voters) else None
