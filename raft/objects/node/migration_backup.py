"""The backup that a leader saves in its data directory before a migration."""

from __future__ import annotations

import math
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from raft.errors import StorageFull, cause_of
from raft.node.context import NodeContext
from raft.node.recovery.backups import Backups

_log = Logger()

FILE_NAME: Final = "before-migration.backup"
KEPT_DAYS: Final = 7
"""The backup is not kept for ever, since it has the data that `retired` erases."""
CHECK_SECONDS: Final = 3600.0
TIMEOUT_SECONDS: Final = 60.0
COPIES: Final = 4
"""The room that is needed: for a snapshot, the backup, the migration's entries and a snapshot."""


@define(eq=False)
class MigrationBackup:
    """Saves the backup, and deletes it when it has expired."""

    context: NodeContext
    backups: Backups
    state_bytes: Callable[[], int]
    _check_at: float = -math.inf

    @property
    def _path(self) -> str:
        return os.path.abspath(os.path.join(self.context.settings.data_directory, FILE_NAME))

    def lack_of_space(self) -> str:
        """Return why this node could not save a backup now, or ""."""
        return _lack_of_space(self._path, COPIES * self.state_bytes())

    def save(self) -> Deferred[str]:
        """Replace the backup with one of the present state; fire with why that failed, or ""."""
        return Deferred.fromCoroutine(self._save())

    async def _save(self) -> str:
        in_thread = self.backups.snapshots.threads.call
        new_path = f"{self._path}.new"
        try:
            await in_thread(_prepare, new_path, COPIES * self.state_bytes())
            # It is on the node's own disk, so it must not silence an alert about missing backups.
            await self.backups.save(new_path, TIMEOUT_SECONDS, is_recorded=False)
            await in_thread(os.replace, new_path, self._path)
        except Exception as error:
            return cause_of(error)
        text = "The state from before the migration is in {path}, for {days} days"
        _log.info(text, path=self._path, days=KEPT_DAYS)
        return ""

    def update(self) -> None:
        """Delete an expired backup, at the end of a turn."""
        if (now := self.context.clock()) >= self._check_at:
            self._check_at = now + CHECK_SECONDS
            self.backups.snapshots.threads.call(_delete_expired, self._path)


def _prepare(path: str, needed_bytes: int) -> None:
    with suppress(FileNotFoundError):
        os.remove(path)
    if lack := _lack_of_space(path, needed_bytes):
        raise StorageFull(lack)


def _lack_of_space(path: str, needed_bytes: int) -> str:
    is_short = shutil.disk_usage(os.path.dirname(path)).free < needed_bytes
    return f"the disk has less than {needed_bytes:,} bytes free" if is_short else ""


def _delete_expired(path: str) -> None:
    directory, name = os.path.split(path)
    with suppress(OSError), os.scandir(directory) as entries:
        for each in entries:
            # A killed leader may have left an unfinished file.
            is_own = each.name == name or each.name.startswith(f"{name}.new")
            if is_own and time.time() - each.stat().st_mtime > KEPT_DAYS * 86400:
                os.remove(each)
                _log.info("Deleted {path} after {days} days", path=each.path, days=KEPT_DAYS)
