"""The built-in machine for leases, locks, keys, watches, queues and timers.

Applications use it through `raft.coordination`. `machine` has the table of commands and queries.
"""

from raft.coordination.machine.machine import CoordinationMachine

__all__ = ["CoordinationMachine"]
