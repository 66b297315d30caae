"""The replica, which applies committed entries to the application's state machine.

A `Replica` owns one state machine. The node passes it the records of consecutive entries that are
committed and saved, and gets back the encoded results that callers wait for. The state machine sees
each entry exactly once, and never sees the log, a clock or the network. Its only other input is the
`Context`, which is derived from the log.

The `replica` module has the class, and the other modules have its parts:

- `sessions` remembers which commands of a client were executed, so that none runs twice.
- `outcomes` decides what an exception from the state machine means.
- `on_disk` stores the replica's progress inside an on-disk state machine.
- `versions` and `schemas` track the state machine's active version and schema.
- `restoration` collects the chunks of a backup from the log.
- `chain` decides whether an entry with the outcomes of a `Durable` class takes effect.

`chain` and `schemas` serve replicated classes, but import nothing of `raft.objects`. They are here
because they decide what a log means, which must be the same on every node and in `raft replay`.
"""

from raft.replica.machine import CommandContext
from raft.replica.outcomes import Result
from raft.replica.replica import SLICE_SECONDS, Applied, Replica

__all__ = ["SLICE_SECONDS", "Applied", "CommandContext", "Replica", "Result"]
