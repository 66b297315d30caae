"""Ends the repair of this node's damaged log, once it has its lost entries again [RULES D1]."""

from __future__ import annotations

from typing import Any, Final

from attrs import define
from twisted.logger import Logger

from raft.storage.directory.data_directory import DataDirectory
from raft.storage.repair.execution import Repair, end

_log = Logger()

RETRY_SECONDS: Final = 1.0
"""The interval at which a failed attempt to record the end of the repair is retried."""


@define(eq=False)
class LogRepair:
    """The last repair of a node's log, whose completion is recorded in the data directory.

    Attributes:
        repair: the repair as the directory records it, or None if the log was never repaired.
    """

    reactor: Any
    directory: DataDirectory
    repair: Repair | None
    _call: Any = None

    def ended(self) -> None:
        """Log and record that the repair is complete."""
        if self.repair is None:
            return
        _log.warn(
            "{id}: the log is repaired, and reaches as far as it did before the damage; check "
            "the disk, then remove {names} from {path}",
            id=self.directory.identity.server_id,
            names=", ".join(self.repair.set_aside) or "nothing",
            path=self.directory.path,
        )
        self._record_end(self.repair)

    def _record_end(self, repair: Repair) -> None:
        """Record the end, and retry on failure. A restart in between detects it by itself."""
        self._call = None
        try:
            self.repair = end(self.directory.files, self.directory.path, repair)
        except OSError as error:
            _log.warn(
                "{id}: could not record the end of the repair, and will try again: {error}",
                id=self.directory.identity.server_id,
                error=error,
            )
            self._call = self.reactor.callLater(RETRY_SECONDS, self._record_end, repair)

    def stop(self) -> None:
        """Cancel a pending retry."""
        call, self._call = self._call, None
        if call is not None:
            call.cancel()
