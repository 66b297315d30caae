"""Runs commands, queries, migrations and `raft data` on the served object, within the quota."""
