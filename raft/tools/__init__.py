"""The add-on that measures and tests a cluster: `raft bench`, `raft chaos` and `raft check`."""
