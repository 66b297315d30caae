"""The data directory: its lock, its identity, and the small files beside the log."""

from raft.storage.directory.data_directory import DataDirectory

__all__ = ["DataDirectory"]
