"""Offline replay of a stopped node's snapshot and log, for `raft replay`.

`source` chooses the snapshot and the entries, and `run` applies them with the node's own `Replica`.
`recording` is the file of results, `states` hashes a machine's state, `comparison` finds the first
differences, and `report` holds the outcome.
"""
