"""The commands `raft coordination`, `raft lock` and `raft watch`."""
