"""Checks each second that the data directory has not been deleted or moved [RULES D4].

Writes to open files still succeed after a deletion, but a restart would not find them. So such a
node stores no more entries. It keeps running, because its memory may hold the last copy of the
state.
"""

from __future__ import annotations

import math
from typing import Final

from attrs import define
from twisted.logger import Logger

from raft.node.context import NodeContext

_log = Logger()

PERIOD_SECONDS: Final = 1.0


@define(eq=False)
class DirectoryWatch:
    """Checks that the storage's files exist, and logs when they vanish or are moved back.

    Attributes:
        due: the time of the next `check`.
    """

    context: NodeContext
    due: float = -math.inf
    _was_lost: bool = False

    def check(self, now: float) -> None:
        """Look for the directory."""
        self.due = now + PERIOD_SECONDS
        is_lost = self.context.check_directory_lost()
        path = self.context.settings.data_directory
        if is_lost and not self._was_lost:
            _log.critical(
                "The data directory {path}, or a file in it, was deleted, moved or replaced. This "
                "node takes no more writes. Do not stop it before you have read the remedy in "
                "raft status, because it would start without its data",
                path=path,
            )
        elif self._was_lost and not is_lost:
            _log.info("The data directory {path} is back, so writes resume", path=path)
        self._was_lost = is_lost
