"""The commands `raft bench`, `raft chaos` and `raft check`."""
