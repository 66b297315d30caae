"""The commands `raft data`, `raft timers`, `raft worker`, `raft release` and `raft convert`."""
