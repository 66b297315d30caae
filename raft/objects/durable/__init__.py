"""The engine of `Durable`: only the leader runs a command, and the log holds the changed rows.

`machine` is what every node runs. It stores bytes, and needs no code of the class. `commands` is
what the leader runs, on a copy of the state. `raft.replica.chain` has the rules for that.
"""
