"""Internals of `raft.testing.linearizability`: the models and the search for a valid order."""
