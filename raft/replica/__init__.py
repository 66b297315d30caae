"""The replica, which applies committed entries to the application's state machine.

A `Replica` owns one machine. The node gives it the records of consecutive entries that are
committed and saved, and gets back the encoded results that callers wait for. The machine sees each
entry exactly once, and never sees the log, a clock or the network. All that a command may know
besides its own content is in its `Context`, which is derived from the log.

`replica` has the class, and the other modules have its parts:

- `sessions` remembers which commands of a client were executed, so that none runs twice.
- `outcomes` decides what an exception of the machine means.
- `durable` stores the replica's progress inside a machine that keeps its state on disk.
- `versions` and `schemas` track which behaviour of the machine is in force.
- `restoration` collects the chunks of a backup from the log.
"""

from raft.replica.machine import CommandContext
from raft.replica.outcomes import Result
from raft.replica.replica import SLICE_SECONDS, Applied, Replica

__all__ = ["SLICE_SECONDS", "Applied", "CommandContext", "Replica", "Result"]
