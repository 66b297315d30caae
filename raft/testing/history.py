"""The public import path of the recorder of histories."""

from raft.tools.checker.history import Operation, Recorder, read

__all__ = ["Operation", "Recorder", "read"]
