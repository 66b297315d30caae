"""raft sql: the replicated SQLite database from the command line."""
