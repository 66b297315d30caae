"""The parts of a node. Each constructs its members, and is complete when its constructor returns.

`basics` exists before the start. `shared` is what the start has recovered, with the log and the
snapshots in `replication`. From these, `raft.node.components` constructs the six parts in this
order, each from those before it: `integrity`, `upgrades`, `membership`, `frontend`, `health` and
`succession`.

A part's `run_checks` follows each turn that has not taken the fast path, and its `stop` ends what
it has begun. Where an earlier object must call a later one, a comment that begins with "Cycle:"
says why.
"""
