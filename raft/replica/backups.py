"""Backups: the machine's state alone is replaced, at one place of the log [RULES N8]."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from raft.errors import BadBackup, RaftError, StateMachineFailed, cause_of
from raft.formats.backup_file import BackupMeta
from raft.interfaces import IRevivedStateMachine
from raft.internal_interfaces import NewerState
from raft.replica.outcomes import LOCAL_ERRORS, skip_remedy, where
from raft.replica.snapshot_format import Header, unwrap, wrap
from raft.replica.snapshots import SnapshottingReplica
from raft.replica.versions import SECTION as _VERSION_SECTION
from raft.scanning import Steps


def content_around(chunks: Iterable[bytes], version: int) -> Iterator[bytes]:
    """Return the content of a backup that has nothing but a machine's `chunks`, of `version`."""
    header = Header(0, 0, sections=[_VERSION_SECTION])
    return wrap(header, chunks, [[msgspec.msgpack.encode(version)]])


def machine_chunks(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Return the machine's part of a backup's content."""
    content = unwrap(chunks, known=None)
    for _ in content.header.sections:
        for _slice in content.section():
            pass
    return content.rest()


def _giving_up(view: Iterator[bytes] | None) -> Steps[None]:
    """Let the machine free a former state in steps, if its snapshots can."""
    if view is not None and (give_up := getattr(view, "give_up", None)) is not None:
        give_up()
        for _ in view:
            yield


class RestorableReplica(SnapshottingReplica):
    """A replica whose machine can take the state of a backup."""

    def _taking_backup(self, meta: BackupMeta, chunks: Iterator[bytes]) -> Steps[None]:
        """Give the machine a backup's state, on every server at this place of the log [RULES N8].

        All sessions end: what their clients have sent is not in this state, or may not be. The
        cluster's time never falls behind what the machine has seen. Both states are in memory for a
        moment, so that a backup which the machine refuses changes nothing.
        """
        active, before = self.versions.active, self._view_before()
        self.is_restoring = True
        try:
            yield from self._taking_in(meta, chunks, f"the backup of entry {meta.index}", True)
            yield from _giving_up(before)
        except StateMachineFailed as failure:
            cause = failure.__cause__
            if before is None or cause is None or isinstance(cause, (*LOCAL_ERRORS, NewerState)):
                index = self.last_applied + 1
                reason = cause_of(cause) if isinstance(cause, RaftError) else cause_of(failure)
                raise StateMachineFailed(
                    f"the restore at entry {index} failed: {reason}; {skip_remedy(index)}"
                ) from failure
            # What the machine raises at these bytes it raises on every server: a result, as of a
            # command. The state must be as if nothing had been tried.
            self.versions.resume(active, "the state before the backup")
            yield from self._filling_machine(before)
            raise BadBackup(f"the machine refused it: {type(cause).__name__}") from failure
        finally:
            self.is_restoring = False
            close = getattr(before, "close", None)
            if close is not None:
                close()
        self.sessions.load(())
        self.last_time_us = max(self.last_time_us, meta.time_us)
        self.revived_index = self.last_applied + 1

    def _revive(self, index: int, term: int, time_us: int) -> None:
        """Tell a machine that wants to know: history was cut at this entry."""
        if not IRevivedStateMachine.providedBy(self.machine):
            return
        context = self._context
        context.index, context.term, context.time_us = index, term, time_us
        try:
            IRevivedStateMachine(self.machine).revived(context)
        except Exception as error:
            raise StateMachineFailed(
                f"the machine failed in revived() at entry {index}: "
                f"{type(error).__name__}, {where(error)}; {skip_remedy(index)}"
            ) from error

    def _view_before(self) -> Iterator[bytes] | None:
        """Return the machine's present state, if a machine in memory can give it."""
        if self._notes is not None:
            return None
        try:
            return iter(self.machine.snapshot())
        except Exception:
            # One is being read already, for example. Should the machine refuse the backup too, this
            # node stops, and comes here again after its restart, when none is.
            return None

    def check_backup(self, meta: BackupMeta) -> None:
        """Raise `BadBackup` if this machine could not take a backup with this `meta`."""
        if meta.machine != self._machine_name:
            raise BadBackup(
                f"it is of the machine {meta.machine!r}, this cluster runs {self._machine_name!r}"
            )
        # A machine without versions may say 0, and means the first.
        version, oldest = max(1, meta.machine_version), self.versions.oldest
        if not oldest <= version <= self._readable_version:
            raise BadBackup(
                f"it is of version {version} of the machine, this node can read {oldest} to "
                f"{self._readable_version}: run a release that can read both"
            )
