"""Converts the data directories of a stopped cluster, or a backup, to `Durable`.

The logs of stopped nodes may end differently, and no node knows which of its last entries are
committed. So the conversion does what an election would do. It needs a majority of the voters, and
takes the most recent of their logs, which has every committed entry. It applies that whole log, and
then the switch to `Durable` in a new term. Every given directory gets the resulting snapshot in
place of its log. Sessions, leases, members and the cluster's id stay.

Nothing is written unless the replay gives the digests that the nodes have recorded. The snapshot
is not committed until a majority has it, so no node can start on any of the directories until all
have it. After a crash, the conversion can be repeated: a directory that has the snapshot then has
the most recent log.
"""

from __future__ import annotations

import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, Final

import msgspec
from attrs import define

from raft.core.configuration import Configuration
from raft.core.outputs import HardState
from raft.errors import BadConfiguration, RaftError, StateMachineFailed, cause_of
from raft.formats.backup_file import BackupReader, BackupWriter, encode_meta
from raft.formats.records import NO_OP_PAYLOAD, Kind, encode, encode_schema
from raft.formats.saved_digest import SavedDigest
from raft.interfaces import SnapshotMeta
from raft.internal_interfaces import NewerState
from raft.objects import Durable
from raft.objects.durable.machine import without_fields
from raft.objects.earlier.detection import is_former
from raft.objects.earlier.replica import FormerReplica
from raft.replica import Replica
from raft.replica.outcomes import where
from raft.replica.schemas import fingerprint
from raft.runtime.defaults import SEGMENT_SIZE_BYTES
from raft.security.keys import Keyring, key_id
from raft.storage.directory.data_directory import IDENTITY_NAME, DataDirectory
from raft.storage.directory.restart_snapshot import RestartSnapshotFile
from raft.storage.files import failure
from raft.storage.repair import disaster
from raft.storage.repair.disaster import READ_BYTES, DirectorySummary
from raft.storage.repair.inspection import StoppedLog, stopped_log
from raft.storage.snapshots import SnapshotFiles
from raft.storage.wal.recovery import LogRecovery
from raft.storage.wal.writer import LogWriter, MarkSave

_MARK_BYTES: Final = 4096
"""More than the log needs for a term, a snapshot mark and the frame that seals them."""
_RUN_THE_CLASS: Final = (Kind.COMMAND, Kind.SESSION_COMMAND, Kind.SCHEMA)


@define
class Converted:
    """The result of a replay.

    Attributes:
        replica: the state after the switch to `Durable`.
        source: the directory whose log was replayed.
        unverified_count: how many entries ran the class after the last one whose digest a node has
            recorded.
        directories: all given directories, each with the keys with which to write it.
    """

    replica: Replica
    source: DirectorySummary
    unverified_count: int
    directories: list[tuple[DirectorySummary, Keyring]]


def replay(
    paths: Sequence[str], make: Callable[[], Any], keys: Keyring, allows_exceptions: bool = False
) -> Converted | None:
    """Compute the state for all `paths`, and change nothing. Return None if none needs that.

    Raises:
        BadConfiguration: the directories are not a majority of one cluster, or the class from
            `make` does not give the recorded results. Unless `allows_exceptions`, it must not raise
            where no result is recorded, since it may have succeeded on the nodes.
    """
    with ExitStack() as stack:
        logs = [stack.enter_context(stopped_log(path, keys, converts=True)) for path in paths]
        if not any(each.summary.identity.is_converting or _is_former(each) for each in logs):
            return None
        summaries, log = [each.summary for each in logs], _most_recent(logs)
        term = 1 + max(max(each.hard_state.current_term, each.last_term) for each in summaries)
        with _running_class():
            former = FormerReplica(make()) if _is_former(log) else None
            recorded = {each.summary.path: each.saved_digest for each in logs}
            replica, verified_index = _replayed(former or _empty_replica(), log, recorded)
            index, error = former.engine.last_exception if former else (0, None)
            if error is not None and index > verified_index and not allows_exceptions:
                raise BadConfiguration(
                    f"entry {index} raises {type(error).__name__}, {where(error)}, and no node has "
                    "recorded its result; if it raised there too, add --allow-exceptions"
                )
            replica = _finished(replica, term, max(each.last_index for each in summaries))
        first = max(verified_index, log.summary.snapshot_index) + 1
        rest = log.records(first, log.summary.last_index + 1) if former else ()
        unverified_count = sum(each.kind in _RUN_THE_CLASS for each in rest)
        directories = [(each.summary, _writing_with(keys, each.key_id)) for each in logs]
        return Converted(replica, log.summary, unverified_count, directories)


@contextmanager
def _running_class() -> Iterator[None]:
    """Report whatever the application's class makes the replay raise as `BadConfiguration`."""
    try:
        yield
    except Exception as error:
        if isinstance(error, NewerState):
            cause = str(error.args[0])
        elif isinstance(error, BadConfiguration | StateMachineFailed):
            cause = cause_of(error)
        elif isinstance(error, RaftError):
            raise
        else:
            cause = f"the class raises {type(error).__name__}, {where(error)}"
        raise BadConfiguration(
            f"{cause}. No file was changed. Check that this is the class that the nodes ran last, "
            'with no change but its base class; see "Upgrade from an earlier release" in the manual'
        ) from error


def start_error(make: Callable[[], Any], replica: Replica) -> str:
    """Return why a node with the class would not start on the converted state, or ""."""
    try:
        starting = Replica(make())
        starting.restore(*replica.snapshot())
        starting.check_log((), ())
    except (BadConfiguration, StateMachineFailed) as error:
        return cause_of(error)
    return ""


def _writing_with(keys: Keyring, id: str) -> Keyring:
    """Return `keys` so that they encrypt with the key `id`. Another may be unknown to that node."""
    return Keyring(tuple(sorted(keys.keys, key=lambda key: key_id(key) != id)), bool(id))


def _empty_replica() -> Replica:
    return Replica(without_fields(Durable, sys.maxsize))


def _is_former(log: StoppedLog) -> bool:
    index = log.summary.snapshot_index
    snapshot = log.snapshots.verify(index) if index else None
    return is_former(snapshot, log.records(1, log.summary.last_index + 1))


def _most_recent(logs: Sequence[StoppedLog]) -> StoppedLog:
    """Return the log of the node that these nodes would elect."""
    summaries = [each.summary for each in logs]
    if len({each.identity.cluster_id for each in summaries}) > 1:
        raise BadConfiguration("these directories belong to different clusters")
    if len({each.identity.server_id for each in summaries}) < len(summaries):
        raise BadConfiguration("two of these directories belong to one node; name each node once")
    for each in summaries:
        if each.is_pending:
            raise BadConfiguration(
                f"{each.path}: a recovery was begun; start that node once, with its release"
            )
        if each.divergence:
            raise BadConfiguration(
                f"{each.path}: the state of this node has diverged; leave it out, and let it join "
                "again afterwards"
            )
    best = max(logs, key=lambda each: each.summary.reached)
    if not disaster.would_elect(best.summary, summaries):
        voters = ", ".join(sorted(best.summary.configuration.voters))
        raise BadConfiguration(
            f"these directories are not a majority of the voters {voters}, so they may lack "
            "acknowledged writes; name those of all nodes. If the other nodes are converted "
            "already, let these join again with empty directories. If a majority is lost for good, "
            "first run `raft recover`"
        )
    return best


def _replayed(
    replica: Replica, log: StoppedLog, recorded: Mapping[str, SavedDigest | None]
) -> tuple[Replica, int]:
    """Return the state after the whole log, and the last entry at which it is verified, or 0."""
    first, last, verified_index = log.summary.snapshot_index, log.summary.last_index, 0
    if first:
        replica.restore(*log.snapshots.open(first))
    stops = {each.last_index for each in recorded.values() if each} | {last}
    for stop in sorted(each for each in stops if first <= each <= last):
        replica = _applied(replica, log, stop)
        verified_index = stop if _is_verified(replica, recorded) else verified_index
    return replica, verified_index


def _applied(replica: Replica, log: StoppedLog, last: int) -> Replica:
    """Apply the log up to entry `last`. It may have a switch to `Durable` already."""
    while replica.last_applied < last:
        replica.restorations.read = log.read
        for named in log.skips.values():
            if named > replica.last_applied:
                replica.skips.expect(named)
        records, offset = log.read(replica.last_applied + 1, last + 1, READ_BYTES)[1], 0
        while offset < len(records) and not getattr(replica, "has_switched", False):
            offset = replica.apply(records, offset).offset
        if getattr(replica, "has_switched", False):
            replica = _as_durable(replica)
    return replica


def _is_verified(replica: Replica, recorded: Mapping[str, SavedDigest | None]) -> bool:
    """Return whether a node has recorded the present digest; raise if one has another."""
    own, is_verified = replica.checkpoint(), False
    for path, theirs in recorded.items():
        if not (own and theirs) or (own.last_index, own.term) != (theirs.last_index, theirs.term):
            continue
        # The counts differ if a migration has failed only there, or fails only here.
        if own.skipped_count != theirs.skipped_count or own.contradicts(theirs):
            raise BadConfiguration(
                f"this class replays the log up to entry {own.last_index} to other results than "
                f"{path} has recorded"
            )
        is_verified |= own.origin == theirs.origin
    return is_verified


def _as_durable(former: Replica) -> Replica:
    replica = _empty_replica()
    replica.restore(*former.snapshot())
    if replica.chain is not None:
        replica.chain.cut(replica.last_applied)
    replica.rolling.local_effects = former.rolling.local_effects
    replica.rolling.local_origin = former.rolling.local_origin
    return replica


def _finished(replica: Replica, term: int, last_index: int) -> Replica:
    """Apply the entries with which a leader of `term` would begin, and switch to `Durable`.

    The result lies beyond `last_index`, because a log ignores a snapshot before its present one.
    """

    def append(kind: Kind, payload: bytes) -> None:
        replica.apply(encode(replica.last_applied + 1, term, replica.last_time_us, kind, payload))

    date_offset_us = time.time_ns() // 1000 - replica.last_time_us
    no_op = NO_OP_PAYLOAD.pack(secrets.token_bytes(16), date_offset_us)
    while replica.last_applied <= last_index:
        append(Kind.NO_OP, no_op)
    if not isinstance(replica, FormerReplica):
        return replica
    for schema in replica.last_schemas():
        append(Kind.SCHEMA, encode_schema(fingerprint(replica.engine.active_schema), schema))
    return _as_durable(replica)


@define
class _Target:
    """A locked directory, whose log is to be replaced."""

    directory: DataDirectory
    writer: LogWriter
    snapshots: SnapshotFiles
    was_converting: bool

    @classmethod
    def open(cls, before: DirectorySummary, keys: Keyring, stack: ExitStack) -> _Target:
        directory = stack.enter_context(disaster.claimed(before.path, keys, converts=True))
        files, path = directory.files, directory.path
        if disaster.inspect_locked(path, directory.identity, files) != before:
            raise BadConfiguration(f"{path} has changed meanwhile; convert again")
        owner = int(directory.identity.incarnation, 16)
        writer = stack.enter_context(
            closing(LogRecovery(files, path, SEGMENT_SIZE_BYTES, owner).run())
        )
        snapshots = SnapshotFiles(files, path, owner, lambda _: None)
        snapshots.load()
        return cls(directory, writer, snapshots, directory.identity.is_converting)

    def prepare(self, replica: Replica) -> None:
        """Do all that needs disk space. The snapshot has no effect until the log marks it."""
        self._remove_unmarked()
        meta, chunks = replica.snapshot()
        file = self.snapshots.create(meta)
        try:
            for chunk in chunks:
                file.write(chunk)
            file.commit()
        finally:
            file.abort()
        if self.writer.offset + _MARK_BYTES > self.writer.segment.size_bytes:
            self.writer.roll(_MARK_BYTES)
        # This comes last, because it frees the space that `finish` needs to write the same file.
        self.directory.set_converting(True)

    def undo(self) -> None:
        """Undo `prepare` as far as the disk allows."""
        with suppress(OSError, RaftError):
            self._remove_unmarked()
            if self.directory.identity.is_converting and not self.was_converting:
                self.directory.set_converting(False)
            self.directory.files.unlink(os.path.join(self.directory.path, f"{IDENTITY_NAME}.tmp"))

    def _remove_unmarked(self) -> None:
        mark = self.writer.segment_index.mark
        self.snapshots.retain(0, mark.index if mark else 0)

    def save_term(self, replica: Replica) -> None:
        end = self.writer.segment_index.next_index
        self.writer.write([(1, HardState(replica.last_applied_term), None, end, end, b"")])

    def replace_log(self, replica: Replica) -> None:
        index, writer = replica.last_applied, self.writer
        RestartSnapshotFile(writer.files, writer.directory, writer.incarnation).remove()
        writer.write_mark(MarkSave(2, index, replica.last_applied_term, False, index + 1))
        writer.seal()

    def finish(self, _: Replica) -> None:
        self.directory.set_converting(False)


def install(converted: Converted) -> None:
    """Replace the log of each directory with the converted state."""

    def for_all(step: Callable[[_Target, Replica], None]) -> None:
        for each in targets:
            try:
                step(each, converted.replica)
            except OSError as error:
                raise failure(each.directory.path, error, "converting it") from error

    with ExitStack() as stack:
        targets = [_Target.open(*each, stack) for each in converted.directories]
        try:
            for_all(_Target.prepare)
        except BaseException:
            for each in targets:
                each.undo()
            raise
        # As with votes: once a majority has this term, no later conversion or leader can use it.
        for_all(_Target.save_term)
        for_all(_Target.replace_log)
        for_all(_Target.finish)


def convert_backup(old: str, new: str, make: Callable[[], Any], keys: Keyring) -> None:
    """Write the backup `old` as the file `new`. Only one of txraft 0.1 needs that."""
    with BackupReader.open(old, keys) as reader:
        found = reader.meta
        state = found.time_us, found.machine, found.machine_version
        meta = SnapshotMeta(found.index, found.term, Configuration(), 0, *state)
        if not is_former(meta, ()):
            raise BadConfiguration(
                f"{old} is not a backup of a Replicated or Coordinated class; restore it as it is"
            )
        with _running_class():
            former = FormerReplica(make())
            former.restore(meta, reader.chunks())
            meta, chunks = _finished(former, found.term, found.index).snapshot()
    described = msgspec.structs.replace(found, machine_version=meta.machine_version)
    writer = BackupWriter.open(new, encode_meta(described), _writing_with(keys, reader.key_id))
    try:
        for chunk in chunks:
            writer.write(chunk)
        writer.commit()
    finally:
        writer.abort()
