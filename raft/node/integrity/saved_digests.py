"""Saves the digest of a recent entry, so that a restart can verify its replay of the log.

If the replay reaches another digest, the code gives other results than before, and the node would
serve a wrong state. The file of the saved digest is named `checkpoint`; it is not a snapshot.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock
from typing import Final

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.errors import BadConfiguration
from raft.formats.saved_digest import SavedDigest
from raft.interfaces import Recovered
from raft.node.context import NodeContext
from raft.node.log.entries import READ_BYTES
from raft.replica import Replica
from raft.storage.directory.data_directory import DataDirectory

_log = Logger()

PERIOD_SECONDS: Final = 1.0
BURST: Final = 16
"""After an idle period, this many digests may be written without waiting for the period."""

_GUIDE: Final = '"Replay a node\'s log" in the manual'
_STEPS: Final = f'"When a node refuses new code", in {_GUIDE}'


class OtherResults(BadConfiguration):
    """A starting node has replayed its log to another digest than it had before."""


def usable_saved_digest(
    stored: SavedDigest | None, replica: Replica, recovered: Recovered, is_new: bool
) -> SavedDigest | None:
    """Return `stored` if a starting node can replay its log up to it, or else None.

    An on-disk state machine replays only if it `is_new` here.
    """
    if replica.is_on_disk and not is_new:
        return None
    return stored if stored is not None and _is_usable(stored, replica, recovered) else None


def may_refuse_start(context: NodeContext, stored: SavedDigest) -> bool:
    """Return whether a replay to another digest keeps this node from starting [RULES V5]."""
    _, configuration = context.server.log.configuration_at(stored.last_index)
    return context.replica.class_machine is not None or len(configuration.voters) != 1


def replay_to_saved_digest(
    context: NodeContext,
    recovered: Recovered,
    stored: SavedDigest,
    discard: Callable[[], None] | None,
    differs: Callable[[], None],
) -> tuple[int, int] | None:
    """Apply the log up to the saved digest, before the node's first turn [RULES V5].

    `discard` deletes the restart snapshot, if the state comes from that. `differs` is called first
    if the digest differs, and may raise a more specific error.

    Returns:
        The first and last index of the replay if its digest differs but the node may start anyway,
        and otherwise None.

    Raises:
        BadConfiguration: the digest differs.
        NodeFailed: the state machine failed, or the log cannot be read.
    """
    replica, calls, storage = context.replica, context.calls, context.storage
    first, last = replica.last_applied + 1, stored.last_index
    for named in recovered.skips.values():
        if first <= named <= last:
            replica.skips.expect(named)
    # A restore calls `snapshot`, which in a hand-written state machine may need a running reactor.
    restorations = replica.restorations
    restorations.is_held = replica.class_machine is None
    while replica.last_applied < last and not restorations.is_waiting:
        _, records = storage.read(replica.last_applied + 1, last + 1, READ_BYTES)
        offset = 0
        while offset < len(records) and not restorations.is_waiting:
            offset = calls.run("apply", replica.apply, records, offset).offset
    replica.skips.withheld.clear()
    if restorations.is_waiting:
        return None
    if (own := replica.checkpoint()) is None or not own.contradicts(stored):
        return None
    differs()
    if discard is not None:
        discard()
        raise BadConfiguration(
            f"after the restart snapshot, entries {first} to {last} of the log give other results "
            "than before: the state machine's restore() does not bring back what snapshot() has "
            "saved, or it is not deterministic. That file was deleted, and the log is unchanged. "
            "Correct the state machine or remove its `restart_snapshots`, and start the node "
            "again, which then replays the log. If it has served from such a file before, that "
            "start is refused too, and names the further steps"
        )
    _report_difference(context, stored, first)
    return first, last


def _report_difference(context: NodeContext, stored: SavedDigest, first: int) -> None:
    """Log that a replay has given another digest, or raise if the node may not start with it."""
    last = stored.last_index
    cause = (
        f"this code replays entries {first} to {last} of the log to other results than this node "
        "had before"
    )
    if not may_refuse_start(context, stored):
        _log.error(
            "The state may be wrong, because {cause}. The state machine was changed without a new "
            "version, is not deterministic, or loses state in its snapshots. `raft replay` finds "
            "the first command that differs; see {guide}",
            cause=cause,
            guide=_GUIDE,
        )
        return
    raise OtherResults(
        f"{cause}. The log is unchanged. If the code has changed, the previous code starts: put "
        "the change, which `raft replay` finds, behind a new version. Otherwise the state machine "
        "is not deterministic, its snapshots lose state, or a backup was restored while this node "
        f"was down. The steps are under {_STEPS}"
    )


def _is_usable(stored: SavedDigest, replica: Replica, recovered: Recovered) -> bool:
    """Return whether the log still has the committed entries that led to a saved digest."""
    index = stored.last_index
    if index <= replica.last_applied:
        return False
    # A skip entry beyond that digest may be uncommitted, and another leader may replace it.
    if any(replica.last_applied < named <= index < at for at, named in recovered.skips.items()):
        return False
    # If a command was skipped after this node had applied it, the state is meant to change.
    skipped = replica.skips.done | {each for each in recovered.skips.values() if each <= index}
    term = next((run.term for run in recovered.runs if index < run.end), None)
    return term == stored.term and len(skipped) == stored.skipped_count


@define(eq=False)
class SavedDigestWriter:
    """Keeps the saved digest of a running node current, in a thread and without fsync.

    A state machine on disk does not replay its log at a start. Its digest is saved anyway: if
    another class is later started in this directory, that class must replay to the digest.

    Attributes:
        due: the earliest time for the next `write`, which is needed only if entries were applied.
        written_index: the entry of the last digest whose write was begun.
    """

    context: NodeContext
    directory: DataDirectory
    in_thread: Callable[..., Deferred[object]]
    due: float = 0.0
    written_index: int = 0
    _paid_until: float = float("-inf")
    """Each write advances this time by one period, which limits the rate of writes."""
    _lock: Lock = Factory(Lock)
    stored_index: int = 0
    """The entry of the digest in the file. Invariant: it never decreases; `_lock` guards it."""

    def write(self, now: float) -> None:
        """Start writing the current state's digest and log index to the file `checkpoint`.

        If the replica has no digest to offer, this only postpones `due`.
        """
        if (saved_digest := self._current()) is None:
            self.due = now + PERIOD_SECONDS
            return
        self._paid_until = max(self._paid_until, now - BURST * PERIOD_SECONDS) + PERIOD_SECONDS
        self.due, self.written_index = float("inf"), saved_digest.last_index
        self.in_thread(self._store, saved_digest, False).addBoth(self._written)

    def _store(self, saved_digest: SavedDigest, is_synced: bool) -> None:
        with self._lock:
            # `write_now` may have overtaken the thread.
            if saved_digest.last_index >= self.stored_index:
                self.directory.write_saved_digest(saved_digest, is_synced)
                self.stored_index = saved_digest.last_index

    def _current(self) -> SavedDigest | None:
        if self.context.is_directory_lost:
            return None
        # With `hold` the log is not replayed, so the saved digest is the later one.
        return None if self.context.settings.hold else self.context.replica.checkpoint()

    def _written(self, result: object) -> None:
        self.due, context = self._paid_until, self.context
        if isinstance(result, Failure):
            context.complaints.warn(
                "The checkpoint of the state digest was not written: {error}. The next start may "
                "not notice a change in the state machine's results",
                error=result.value,
            )
        now = context.clock()
        is_behind = context.replica.last_applied != self.written_index
        if context.turns.is_open and is_behind and now >= self.due:
            self.write(now)

    def write_now(self, is_synced: bool = False) -> None:
        """Save the digest as the node stops. It blocks."""
        if (saved_digest := self._current()) is not None:
            try:
                self._store(saved_digest, is_synced)
            except OSError as error:
                _log.warn(
                    "The checkpoint of the state digest was not written: {error}. The next start "
                    "may not notice a change in the state machine's results",
                    error=error,
                )
