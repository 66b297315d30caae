"""Repair planning: whether and how a damaged log can be repaired [RULES D1].

Planning changes nothing. It runs the real recovery code on a view of the directory in which the
segments to be moved aside are hidden, and compares the result with what `salvage` read.

Intact frames after the damage are fetched again like the rest, because keeping them would require a
log with a gap.
"""

from __future__ import annotations

import secrets
import time
from typing import Final

from attrs import define, evolve
from twisted.logger import Logger

from raft.core.configuration import Configuration
from raft.errors import RaftError, StorageDamaged, StorageFailed, StorageFull
from raft.interfaces import IStorage, Recovered, SnapshotMeta
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.starts import read_peers
from raft.storage.files import Files, failure
from raft.storage.readonly import ReadOnlyFiles
from raft.storage.remedy import REPLACE_NODE
from raft.storage.repair.execution import DONE, FETCHING, MOVING, Repair, begin, end, finish
from raft.storage.repair.salvage import Salvaged, salvage
from raft.storage.snapshots import SnapshotFiles
from raft.storage.wal.log import WriteAheadLog
from raft.storage.wal.recovery import LogRecovery

_log = Logger(namespace="raft.storage")

MOST_DAMAGES: Final = 100
"""The maximum number of damaged places that a repair records."""


def recover(
    storage: IStorage, directory: DataDirectory, allowed: bool
) -> tuple[Recovered, Repair | None]:
    """Recover `storage`, which lives in `directory`; repair its log if that is allowed. Blocks.

    An interrupted repair is always finished. The most recent repair, if any, is returned too. While
    its state is "fetching", `Recovered.lost` says where the log ended before the damage.

    Raises:
        StorageDamaged: the log is damaged, and repair is impossible or not allowed.
        StorageFailed, StorageFull: an I/O error occurred, or the disk is full.
        BadConfiguration: a newer version of this library wrote it.
    """
    files, path, identity = directory.files, directory.path, directory.identity
    try:
        repair = finish(files, path, identity.incarnation)
        try:
            recovered = storage.recover()
        except StorageDamaged as error:
            intended = _intended(directory, repair, error, allowed)
            begin(files, path, intended)
            repair = finish(files, path, identity.incarnation)
            recovered = storage.recover()
        return _with_repair_state(files, path, recovered, repair)
    except OSError as error:
        raise failure(path, error, "repairing the log") from error


def _intended(
    directory: DataDirectory, before: Repair | None, error: StorageDamaged, allowed: bool
) -> Repair:
    identity = directory.identity
    try:
        intended = plan(
            directory.files, directory.path, identity.incarnation, identity.server_id, before, error
        )
    except (StorageFailed, StorageFull):
        if allowed:
            raise
        raise error from None
    if not allowed:
        raise StorageDamaged(
            error.path,
            error.offset,
            f"{error.args[-1]}; or let the other nodes repair it: `repair = true` under [node]",
        ) from error
    return intended


def _with_repair_state(
    files: Files, path: str, recovered: Recovered, repair: Repair | None
) -> tuple[Recovered, Repair | None]:
    if repair is None or repair.state == DONE:
        return recovered, repair
    if _last(recovered) >= repair.last:
        return recovered, end(files, path, repair)
    _log.warn(
        "{path}: the log was damaged ({damages}). It is intact up to entry {good}, and used to "
        "end at entry {last} of term {term}: the leader will send the rest. Until then this node "
        "votes only for candidates that have that entry, and does not campaign.",
        path=path,
        damages="; ".join(repair.damages),
        good=_last(recovered)[1],
        last=repair.last[1],
        term=repair.last[0],
    )
    return evolve(recovered, lost=repair.last), repair


@define(eq=False)
class Hiding(ReadOnlyFiles):
    """A read-only view of the file system in which the segments named in `hidden` are absent."""

    hidden: frozenset[str]

    def names(self, path: str) -> list[str]:
        """See `Files.names`."""
        return [name for name in super().names(path) if name not in self.hidden]


def plan(
    files: Files,
    directory: str,
    incarnation: str,
    server_id: str,
    before: Repair | None = None,
    error: StorageDamaged | None = None,
    segment_size_bytes: int = SEGMENT_SIZE_BYTES,
) -> Repair:
    """Return how the damage in `directory` would be repaired. Blocks.

    `before` is the previous repair, if any, and `error` is the error that recovery raised.

    Raises:
        StorageDamaged: the log cannot be repaired. The message says why.
        BadConfiguration: a newer version of this library wrote it.
        OSError: an I/O error occurred.
    """
    owner = int(incarnation, 16) if incarnation else 0
    found = salvage(files, directory, owner)
    descriptions = tuple(map(str, found.damages[:MOST_DAMAGES])) or (str(error or "a snapshot"),)
    suffix = f".damaged-{secrets.token_hex(4)}"
    begun = Repair(MOVING, None, (0, 0), (0, 0), (), suffix, descriptions, int(time.time()))
    if found.hard_state is None or found.last is None:
        raise _unrepairable(
            directory,
            found,
            "its last term and vote, or the position of its end, can no longer be determined",
        )
    owed = before.last if before is not None and before.state == FETCHING else (0, 0)
    # If a snapshot covers all of the damage, nothing is lost.
    gone = tuple(name for name in found.names if name not in found.behind)
    dry_run = _DryRun(files, directory, incarnation, segment_size_bytes)
    seen = dry_run.without(gone) if found.damages and found.behind else None
    if seen and (seen.hard_state, _last(seen)) == (found.hard_state, found.last):
        return evolve(begun, names=gone, last=owed)
    if not found.damages:
        dry_run.require_log(found)
    snapshot = dry_run.newest_snapshot(owner, found)
    _require_others(files, directory, found, snapshot, server_id)
    begun = evolve(begun, hard_state=found.hard_state, last=max(owed, found.last))
    rest = tuple(name for name in found.names if name not in found.before)
    seen = dry_run.without(rest) if rest and found.before else None
    if seen and (snapshot is None or _last(seen)[1] > snapshot.index):
        return evolve(begun, names=rest)
    begun = evolve(begun, names=found.names)
    if snapshot is None:
        return begun
    return evolve(begun, snapshot=(snapshot.index, snapshot.term))


@define(eq=False)
class _DryRun:
    files: Files
    directory: str
    incarnation: str
    segment_size_bytes: int

    def without(self, hidden: tuple[str, ...]) -> Recovered | None:
        """Return what recovery finds without the `hidden` segments, or None if it fails."""
        log = WriteAheadLog(
            self.directory,
            Hiding(self.files, frozenset(hidden)),
            self.segment_size_bytes,
            self.incarnation,
        )
        try:
            return log.recover()
        except RaftError:
            return None
        finally:
            log.stop()

    def require_log(self, found: Salvaged) -> None:
        """Raise StorageDamaged unless the log recovers, so that only a snapshot is damaged."""
        owner = int(self.incarnation, 16) if self.incarnation else 0
        files = ReadOnlyFiles(self.files)
        try:
            LogRecovery(files, self.directory, self.segment_size_bytes, owner).run().close()
        except RaftError as error:
            raise _unrepairable(self.directory, found, str(error)) from error

    def newest_snapshot(self, owner: int, found: Salvaged) -> SnapshotMeta | None:
        """Return the metadata of the newest intact snapshot that the log refers to, or None."""
        files = ReadOnlyFiles(self.files)
        kept = SnapshotFiles(files, self.directory, owner, lambda _: None)
        kept.load()
        marked = {(mark.index, mark.term) for mark in found.marks}
        for index in kept.indexes():
            try:
                meta = kept.verify(index)
            except StorageDamaged:
                continue
            if (meta.index, meta.term) in marked:
                return meta
        return None


def _last(found: Recovered) -> tuple[int, int]:
    if found.runs:
        return found.runs[-1].term, found.runs[-1].end - 1
    return found.prev_term, found.first_index - 1


def _require_others(
    files: Files, directory: str, found: Salvaged, snapshot: SnapshotMeta | None, server_id: str
) -> None:
    """Raise StorageDamaged if no other node can have the lost entries."""
    known: list[tuple[int, Configuration]] = list(found.configurations)
    if snapshot is not None:
        known.append((snapshot.configuration_index, snapshot.configuration))
    if known:
        _, newest = max(known, key=lambda pair: pair[0])
        if not {*newest.voters, *newest.outgoing} - {server_id}:
            raise _unrepairable(
                directory,
                found,
                "this node is alone in its cluster, so no other node has the lost entries",
            )
    elif not read_peers(files, directory):
        # The configuration is lost too, but a node records the start of every member that it meets.
        raise _unrepairable(
            directory, found, "there is no record of other nodes that could have the lost entries"
        )


def _unrepairable(directory: str, found: Salvaged, reason: str) -> StorageDamaged:
    path, offset = directory, 0
    if found.damages:
        path, offset = found.damages[0].path, found.damages[0].offset
    return StorageDamaged(
        path,
        offset,
        f"the log cannot be repaired: {reason}; {REPLACE_NODE}",
    )
