"""The write-ahead log: `log` is its interface, `writer` appends, and `recovery` reads it back."""

from raft.storage.wal.log import WriteAheadLog

__all__ = ["WriteAheadLog"]
