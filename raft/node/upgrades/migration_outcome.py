"""Whether the outcome of the last migration is final [RULES U5]."""

from __future__ import annotations

from attrs import define

from raft.node.integrity.agreement import Agreement
from raft.replica import Replica


@define(eq=False)
class MigrationOutcome:
    """Combines this node's own outcome of a migration with the comparison of digests.

    Attributes:
        succeeded_index: the last migration that has succeeded since this node began to serve.
    """

    replica: Replica
    agreement: Agreement
    succeeded_index: int = 0

    def unconfirmed_index(self) -> int:
        """Return the index of a migration whose outcome is not known to be final, or 0."""
        if unconfirmed := self.replica.skips.unconfirmed:
            return min(unconfirmed)
        return 0 if self.agreement.is_agreed(self.succeeded_index) else self.succeeded_index

    def is_undecided(self) -> bool:
        """Return whether the outcome of a migration is not final, and may yet become so."""
        index = self.unconfirmed_index()
        return bool(index) and not self.agreement.is_incomparable(index)
