"""Handles a restart after an unresolved divergence [RULES V9].

A nondeterministic command makes the replay produce another digest, which normally aborts the start.
But the cluster may have restored a backup meanwhile, which makes the old state irrelevant. So if a
divergence was unresolved when the node stopped, it starts anyway, and replicates without applying.
It resumes if it receives that restore or a snapshot, and otherwise fails once it has caught up with
the leader.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, evolve
from twisted.logger import Logger

from raft.core.roles import Leader
from raft.errors import BadConfiguration, cause_of
from raft.formats.records import decode
from raft.node.context import NodeContext
from raft.node.integrity.divergence import DivergenceWatch
from raft.node.integrity.saved_digests import SavedDigestWriter
from raft.node.log.entries import READ_BYTES
from raft.node.log.node_log import NodeLog
from raft.replica.restoration import resolves_divergence
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.marker_files import DISPUTED

_log = Logger()


@define(eq=False)
class RestartRecovery:
    """Records an unresolved divergence on disk, and pauses a node that cannot replay its log.

    Attributes:
        leader_commit: returns the highest commit index that a leader has announced.
        is_recorded: whether the directory has the marker file `disputed`.
        refusal: the error that would have aborted the start. It is None unless the node is paused.
    """

    context: NodeContext
    log: NodeLog
    directory: DataDirectory
    divergence: DivergenceWatch
    saved_digests: SavedDigestWriter
    leader_commit: Callable[[], int]
    is_recorded: bool
    refusal: BadConfiguration | None = None
    _copied_index: int = 0
    _scanned_index: int = 0

    def pause(self, refusal: BadConfiguration) -> None:
        """Postpone the `refusal` of a start, or raise it if no divergence was recorded."""
        if not self.is_recorded:
            raise refusal
        context = self.context
        _log.warn(
            "{id} was stopped during a dispute, and has not got its state back. It serves nothing "
            "until a leader shows that a backup was restored since, and otherwise stops: {cause}",
            id=context.id,
            cause=cause_of(refusal),
        )
        self.refusal, self._copied_index = refusal, context.replica.copied_index
        self._scanned_index = context.replica.last_applied
        self._set_paused(True)

    def _set_paused(self, is_paused: bool) -> None:
        self.context.settings = evolve(self.context.settings, hold=is_paused)
        # Two such nodes may have computed the same state, and would outvote the original one.
        self.divergence.is_suspended = is_paused

    def update(self) -> None:
        """Keep the marker file current, and resume or stop a paused node. It may block."""
        if self.refusal is not None:
            self._decide(self.refusal)
        elif self.divergence.unresolved is not None and not self.is_recorded:
            self.is_recorded = True
            self.directory.write_marker(DISPUTED, str(self.divergence.unresolved.index))
        elif (
            self.is_recorded and self.divergence.unresolved is None and self.divergence.agreed_index
        ):
            # A start must not replay to a digest from the time of the divergence.
            self.saved_digests.write_now()
            self.is_recorded = False
            self.directory.write_marker(DISPUTED, "")

    def _decide(self, refusal: BadConfiguration) -> None:
        context, server = self.context, self.context.server
        if context.replica.copied_index != self._copied_index or self._has_restore():
            self.refusal = None
            self._set_paused(False)
            context.turns.request_checks()
            return
        state = server.state
        needed = state.first_index if isinstance(state, Leader) else self.leader_commit()
        # A new leader may announce an old commit index until it has committed in its own term.
        is_current = server.log.term_at(server.commit_index) == server.current_term
        if is_current and 0 < needed <= self._scanned_index:
            context.turns.fail(refusal)

    def _has_restore(self) -> bool:
        """Return whether one of the committed entries that have arrived ends the divergence."""
        end = self.context.server.apply_end
        while self._scanned_index + 1 < end:
            try:
                following, records = self.log.cache.slice(self._scanned_index + 1, end, READ_BYTES)
            except KeyError:
                # A snapshot is replacing them.
                return False
            self._scanned_index = following - 1
            if any(map(resolves_divergence, decode(records))):
                return True
        return False
