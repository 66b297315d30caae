"""The counter of counter.py in its second release: amounts must not be negative any more.

Run this file to see the switch in a simulated cluster; docs/howto/upgrade.md explains it.
"""

from __future__ import annotations

from counter import Counter
from zope.interface import implementer

from raft.errors import CommandError
from raft.interfaces import Context, IVersionedStateMachine, Value


@implementer(IVersionedStateMachine)
class UpgradedCounter(Counter):
    version = 2  # the newest behaviour that this code supports
    active_version = 1  # the one in force; the node sets it

    def apply(self, command: Value, context: Context) -> Value:
        match command:
            case ["add", _, int(amount)] if amount < 0 and self.active_version >= 2:
                raise CommandError("negative", "amounts must not be negative")
        return super().apply(command, context)

    def switch(self, version: int) -> None:
        """Drop what the second release would not have let in."""
        self.counts = {name: found for name, found in self.counts.items() if found[0] >= 0}


if __name__ == "__main__":
    from raft.testing import SimCluster

    with SimCluster(UpgradedCounter) as cluster:
        print("version 1:", cluster.write(["add", "debts", -5]))
        cluster.switch(2)
        try:
            cluster.write(["add", "debts", -5])
        except CommandError as error:
            print("version 2:", error.reason)
