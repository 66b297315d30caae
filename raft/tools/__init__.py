"""The programs behind `raft bench`, `raft chaos` and `raft replay`."""
