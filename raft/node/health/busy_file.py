"""Touches a file during a long call, so that a liveness probe does not kill a node that is busy.

The reactor cannot answer a probe while the state machine runs. If `RAFT_BUSY_FILE` names a file,
the watchdog's thread touches that file each second, and the probe can check its age instead. The
touching ends at a time limit, so that a node which really hangs is restarted.
"""

from __future__ import annotations

import math
import os
from pathlib import Path
from typing import Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.node.context import NodeContext
from raft.node.watchdog.calls import Call

_log = Logger()

VARIABLE: Final = "RAFT_BUSY_FILE"
INTERVAL_SECONDS: Final = 1.0
GRACE_SECONDS: Final = 600.0
"""The further time for a call that a restart would only begin again, such as a command."""


@define(eq=False)
class BusyFile:
    """Touches the file at `path` during a call that is within its time limit, if `path` is set."""

    context: NodeContext
    path: str = Factory(lambda: os.environ.get(VARIABLE, ""))
    _touched_at: float = -math.inf
    _has_failed: bool = False

    def call_lasts(self, call: Call, now: float) -> None:
        """Handle a running call, in the watchdog's thread."""
        if not self.path or now - self._touched_at < INTERVAL_SECONDS or not self._allows(call):
            return
        self._touched_at = now
        try:
            Path(self.path).touch()
        except OSError as error:
            if not self._has_failed:
                _log.error(
                    "{variable}: cannot write {path}: {reason}. A liveness probe may end the node "
                    "during a long call; name a file in a writable directory.",
                    variable=VARIABLE,
                    path=self.path,
                    reason=error.strerror,
                )
            self._has_failed = True

    def _allows(self, call: Call) -> bool:
        settings = self.context.settings
        seconds = max(settings.options.busy_timeout_seconds, settings.call_timeout_seconds or 0)
        # A query is in no log, so a restart ends it for good.
        return call.stuck_seconds < seconds + (0 if call.method == "query" else GRACE_SECONDS)
