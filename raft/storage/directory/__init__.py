"""The data directory: its lock, its identity, and the small files beside the log."""
