"""A damaged log that the other servers fill again: what is known of it, and its end [RULES D1]."""

from __future__ import annotations

from typing import Any, Final

from attrs import define
from twisted.logger import Logger

from raft.storage.directory.data_directory import DataDirectory
from raft.storage.repair.execution import Repair, end

_log = Logger()

RETRY_SECONDS: Final = 1.0
"""A disk that is full, or has failed for once, is asked again after so long."""


@define(eq=False)
class LogRepair:
    """The last repair of one node's log, and the note in its directory that it is done.

    Attributes:
        repair: as the directory has it; None if no log was ever repaired.
    """

    reactor: Any
    directory: DataDirectory
    repair: Repair | None
    _call: Any = None

    def ended(self) -> None:
        """Say that the log is whole, and note it."""
        if self.repair is None:
            return
        _log.warn(
            "{id}: the log is repaired, and as far as it was before it was damaged; look after the "
            "disk, then remove {names} from {path}",
            id=self.directory.identity.server_id,
            names=", ".join(self.repair.set_aside) or "nothing",
            path=self.directory.path,
        )
        self._note(self.repair)

    def _note(self, repair: Repair) -> None:
        """Note the end, now or later; a start in between finds by itself that the log is whole."""
        self._call = None
        try:
            self.repair = end(self.directory.files, self.directory.path, repair)
        except OSError as error:
            _log.warn(
                "{id}: the end of the repair is not noted yet, and is tried again: {error}",
                id=self.directory.identity.server_id,
                error=error,
            )
            self._call = self.reactor.callLater(RETRY_SECONDS, self._note, repair)

    def stop(self) -> None:
        """Try no more."""
        call, self._call = self._call, None
        if call is not None:
            call.cancel()
