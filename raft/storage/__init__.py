"""Stable storage of one node: the log with its hard state, snapshots, and the data directory."""
