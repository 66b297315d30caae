"""The built-in machine for leases, locks, keys, watches, queues and timers.

Applications use it through `raft.coordination`. `machine` has the table of commands and queries.
"""

from typing import TYPE_CHECKING

from raft.add_ons import export_lazily

if TYPE_CHECKING:
    from raft.coordination.machine.machine import CoordinationMachine

__all__ = ["CoordinationMachine"]

export_lazily(globals(), "raft.coordination.machine.machine")
