"""Reading the entries of a stopped server, and checking all its files. Nothing is changed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from attrs import frozen

from raft.errors import StorageDamaged
from raft.formats.records import Record, decode
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.readonly import ReadOnlyFiles
from raft.storage.salvage import Damage, salvage
from raft.storage.snapshots import SnapshotFiles
from raft.storage.survey import READ_BYTES, Survey, claimed, surveyed
from raft.storage.wal import WriteAheadLog


@frozen
class StoppedLog:
    """The log of a locked data directory."""

    survey: Survey
    _log: WriteAheadLog

    def records(self, start: int, end: int) -> Iterator[Record]:
        """Yield the entries [start, end), each checked against its checksum."""
        while start < end:
            start, content = self._log.read(start, end, READ_BYTES)
            yield from decode(content)


@contextmanager
def stopped_log(path: str, keys: Keyring = NO_KEYS) -> Iterator[StoppedLog]:
    """Lock the data directory `path`, and open its log; raises as `survey` does."""
    with claimed(path, keys) as directory:
        found = surveyed(directory.path, directory.identity, directory.files)
        files = ReadOnlyFiles(directory.files)
        log = WriteAheadLog(directory.path, files=files, incarnation=found.identity.incarnation)
        log.recover()
        try:
            yield StoppedLog(found, log)
        finally:
            log.stop()


def damages(path: str, keys: Keyring = NO_KEYS) -> list[Damage]:
    """Read every segment and snapshot in `path`, also those that a start would pass over."""
    with claimed(path, keys) as directory:
        files = ReadOnlyFiles(directory.files)
        owner = int(directory.identity.incarnation, 16)
        found = list(salvage(files, directory.path, owner).damages)
        kept = SnapshotFiles(files, directory.path, owner, lambda _: None)
        kept.load()
        checks: list[Callable[[], object]] = [partial(kept.verify, at) for at in kept.indexes()]
        checks.append(partial(surveyed, directory.path, directory.identity, files))
        for check in checks:
            try:
                check()
            except StorageDamaged as error:
                if all(each.path != error.path for each in found):
                    found.append(Damage(error.path, error.offset, str(error.args[-1])))
        return found
