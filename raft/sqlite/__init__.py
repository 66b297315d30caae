"""The add-on with the replicated SQLite database. `machine` lists its commands and queries."""
