"""The log that a node keeps because its snapshots have failed their check [RULES N10].

The verdict is stored with the digest of the code, because after a restart the check may be unable
to run. Only other code, a passed check or an operator's consent ends it.

Such a log grows without a bound, and only a snapshot can shorten it. So the node reserves the space
for a snapshot, and refuses writes when the log has taken all other space.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import msgspec
from attrs import Factory, define, field
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.core.log import Log
from raft.ops.process_usage import private_bytes
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.marker_files import KEPT_LOG
from raft.storage.directory.snapshot_space import SnapshotSpace

_log = Logger()


@define(eq=False)
class KeptLog:
    """Why one node keeps its log, if it does.

    Attributes:
        code: the digest of the running code, in hex.
        error: why the last check has failed, or "".
        needs_snapshot: whether a check has failed since the last snapshot that has passed. Neither
            other code nor consent ends that, since the next check may well fail again.
        snapshot_bytes: the size of the last snapshot, even if it has failed its check.
        consent_count: the running requests in which an operator accepts the loss.
    """

    directory: DataDirectory
    code: str
    error: str = ""
    needs_snapshot: bool = False
    snapshot_bytes: int = 0
    consent_count: int = 0
    _accepted: str = ""
    _space: SnapshotSpace = field(
        init=False,
        default=Factory(lambda self: SnapshotSpace(self.directory.path), takes_self=True),
    )

    @classmethod
    def read(cls, directory: DataDirectory, code: str, snapshot_bytes: int) -> KeptLog:
        """Take up the verdict of an earlier run. Blocks."""
        try:
            stored = directory.read_marker(KEPT_LOG)
            stored_code, error = msgspec.json.decode(stored, type=tuple[str, str])
        except msgspec.DecodeError:
            return cls(directory, code, snapshot_bytes=snapshot_bytes)
        kept = cls(directory, code, needs_snapshot=True, snapshot_bytes=snapshot_bytes)
        kept._set(error if stored_code == code else "")
        return kept

    def _set(self, error: str) -> None:
        if error and error != self.error:
            _log.warn("The snapshots may lose data, so the log is kept: {error}", error=error)
        self.error = error

    async def note(self, error: str, in_thread: Callable[..., Deferred[Any]]) -> None:
        """Record the verdict of a check: its `error`, or "" if it has passed."""
        self._set(error)
        self.needs_snapshot |= bool(error)
        if self.needs_snapshot:
            text = json.dumps([self.code, error])
            await in_thread(self.directory.write_marker, KEPT_LOG, text)

    async def end(self, in_thread: Callable[..., Deferred[Any]]) -> None:
        """Note that a snapshot replaces the log. After an error, that was an operator's wish."""
        if self.error:
            _log.warn("An operator has accepted the loss of data: {error}", error=self.error)
            self._accepted = self.error
            await self.note("", in_thread)
        elif self.needs_snapshot:
            self.needs_snapshot = False
            await in_thread(self.directory.write_marker, KEPT_LOG, "")

    def take_accepted(self) -> str:
        """Return the error whose loss was accepted since the last call, or ""."""
        accepted, self._accepted = self._accepted, ""
        return accepted

    def _reserved_bytes(self, log: Log) -> int:
        # What the snapshot has lacked came from the log, and is in the memory of this process.
        return self.snapshot_bytes + min(log.held_bytes, private_bytes())

    def unreserved_bytes(self, log: Log) -> int:
        """Return how much of the free space a snapshot needs. The log's writer thread calls it."""
        if not self.needs_snapshot:
            return 0
        return max(0, self._reserved_bytes(log) - self._space.size_bytes)

    def reserve_space(self, log: Log, in_thread: Callable[..., Deferred[Any]]) -> None:
        """Keep the space for a snapshot from other programs. Call it while none is being taken."""
        if self.needs_snapshot:
            self._space.is_wanted = True
            in_thread(self._space.grow, self._reserved_bytes(log))

    def release_space(self, in_thread: Callable[..., Deferred[Any]]) -> Deferred[Any]:
        """Give that space to a snapshot."""
        self._space.is_wanted = False
        return in_thread(self._space.release)
