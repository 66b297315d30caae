"""Tracks the skip entries in the log until the state machine has applied them.

A skip entry names an earlier entry that must not be executed, so a node has to know of it before it
reaches that target. All entries are therefore inspected as they enter the log, whether from
recovery, from a leader or from this node. An uncommitted skip entry may still be replaced, so until
it commits, its target can be neither executed nor skipped.
"""

from __future__ import annotations

from collections.abc import Mapping

from attrs import Factory, define

from raft.replica import Replica


@define(eq=False)
class SkipEntries:
    """The skip entries in one node's log. `named` maps the index of each to that of its target."""

    named: dict[int, int] = Factory(dict)

    def found(self, skips: Mapping[int, int], start: int, end: int) -> None:
        """Record the skip entries in [start, end). `skips` maps their indexes to their targets'."""
        self.named.update((at, named) for at, named in skips.items() if start <= at < end)

    def truncated(self, start: int) -> None:
        """Forget the skip entries from index `start` on."""
        if self.named:
            self.named = {at: named for at, named in self.named.items() if at < start}

    def at(self, index: int) -> int:
        """Return the index of the first skip entry that targets entry `index`, or 0."""
        return min((at for at, named in self.named.items() if named == index), default=0)

    def prepare_apply(self, replica: Replica, end: int) -> int:
        """Pass the committed skips to `replica`, and return the index before which it may apply.

        Entries below `end` are committed and saved. The result is `end`, or the first target of an
        uncommitted skip entry if that is lower.
        """
        if not self.named:
            return end
        last_applied, allowed = replica.last_applied, end
        self.named = {at: named for at, named in self.named.items() if at > last_applied}
        for at, named in self.named.items():
            if named > last_applied:
                if at < end:
                    replica.skips.expect(named)
                else:
                    allowed = min(allowed, named)
        return allowed
