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

    def begin(self, segment: Segment, others: list[str]) -> None:
        """Watch the log, and those of the `others` that exist."""
        self._others = list(filter(os.path.exists, others))
        if self.check(segment):
            # This file system gives an open file another inode number than its path.
            self._others = None
            self.is_lost = False

    def check(self, segment: Segment) -> bool:
        """Update and return `is_lost`. The caller must keep `segment` open meanwhile."""
        if self._others is None:
            return False
        try:
            for path in self._others:
                os.stat(path)
            found = os.stat(segment.path)
            is_same = segment.fd is None or os.path.samestat(found, os.fstat(segment.fd))
            self.is_lost = not is_same
        except MISSING:
            self.is_lost = True
        except OSError:
            # Any other error says nothing about the files, and fails the next write if it lasts.
            pass
        return self.is_lost
