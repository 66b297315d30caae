"""Detects that the files of an open log were deleted, moved or replaced.

Writes and fsyncs of an open file go on succeeding then, but the next start would not find them.
"""

from __future__ import annotations

import os

from attrs import define

from raft.storage.files import MISSING
from raft.storage.wal.segments import Segment


@define(eq=False)
class Presence:
    """Checks that the newest segment, and the other files that a start needs, are in place.

    Attributes:
        is_lost: the result of the last `check`.
    """

    is_lost: bool = False
    _others: list[str] | None = None
    _missing: tuple[str, os.stat_result] | None = None
    """The path and the file of a lost segment, which is still needed once the log has left it."""

    def begin(self, segment: Segment, others: list[str]) -> None:
        """Watch the log, and those of the `others` that exist."""
        self._others = list(filter(os.path.exists, others))
        if self.check(segment):
            # This file system gives an open file another inode number than its path.
            self._others = self._missing = None
            self.is_lost = False

    def check(self, segment: Segment) -> bool:
        """Update and return `is_lost`. The caller must keep `segment` open meanwhile."""
        if self._others is None:
            return False
        try:
            own = None if segment.fd is None else (segment.path, os.fstat(segment.fd))
            self._missing = next((it for it in (self._missing, own) if it and _is_gone(*it)), None)
            for path in (*self._others, segment.path):
                os.stat(path)
            self.is_lost = self._missing is not None
        except MISSING:
            self.is_lost = True
        except OSError:
            # Any other error says nothing about the files, and fails the next write if it lasts.
            pass
        return self.is_lost


def _is_gone(path: str, opened: os.stat_result) -> bool:
    try:
        return not os.path.samestat(os.stat(path), opened)
    except MISSING:
        return True
