"""Applies committed entries and answers ready queries, for a few milliseconds in each turn."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import define

from raft.core.roles import Follower, Leader
from raft.errors import InvariantViolated
from raft.node.context import NodeContext
from raft.node.log.node_log import NodeLog
from raft.node.requests.pending import PendingRequests
from raft.node.requests.staleness import Staleness
from raft.node.snapshots.snapshots import Snapshots
from raft.replica.replica import LONG

APPLY_SECONDS: Final = 0.005
"""The time limit for applying entries in one turn, so that a backlog cannot delay heartbeats."""

ANSWER_SECONDS: Final = 0.02
"""The time limit for answering queries in one turn. A batch that has begun is completed."""

POSTPONED_ENTRIES: Final = 16
"""How many committed entries a follower collects during sequential writes before applying them."""

APPLY_BYTES: Final = 256 * 1024
LOOK_AHEAD_BYTES: Final = 4 << 20
"""How many unapplied bytes a node that is catching up collects while it looks for skip entries."""
NOTHING_BEGUN: Final = (0, 0, b"", 0)


@define(eq=False)
class Applying:
    """Applies the entries that are both committed and saved to the node's state machine.

    With the `hold` setting nothing is applied. The log still grows, so an operator can append an
    entry that skips a command.

    Attributes:
        leader_commit: the highest commit index that a leader has announced.
        marked: called when the last applied entry requests a checksum of the state.
        migrated: called when the last applied entry has run a migration.
        is_watched: returns whether a query is waiting for the state to change.
        is_incomparable: returns whether the digests of an entry may never give a majority.
        is_agreed: returns whether a majority is known to have this node's digest of an entry.
    """

    context: NodeContext
    log: NodeLog
    pending: PendingRequests
    snapshots: Snapshots
    staleness: Staleness
    leader_commit: int = 0
    marked: Callable[[], object] = bool
    migrated: Callable[[], object] = bool
    is_watched: Callable[[], object] = bool
    is_incomparable: Callable[[int], bool] = bool
    is_agreed: Callable[[int], bool] = bool
    _migrated_index: int = 0
    """The last migration that has succeeded since this node began to serve."""
    _begun: tuple[int, int, bytes, int] = NOTHING_BEGUN
    """(next index, end index, records, byte offset) of partly applied committed records."""

    def may_postpone(self) -> bool:
        """Return whether this node, which has just saved new entries, may apply in a later turn.

        Only a follower may, if few entries are unapplied and no query is waiting.

        A follower learns of a commit only with the next write or heartbeat, so it is up to a
        heartbeat behind in any case. Applying several entries at once costs far less than applying
        each one. The next heartbeat saves nothing, and so applies the rest.
        """
        server, reads = self.context.server, self.pending.reads
        return (
            type(server.state) is Follower
            and server.apply_end - self.context.replica.last_applied <= POSTPONED_ENTRIES
            and not (reads.confirmed or reads.local or self.is_watched())
        )

    def turn(self) -> None:
        """Apply entries for a few milliseconds, and queue the answers that become available.

        It also continues a restore, answers the reads that are ready, evicts cached records, and
        starts a snapshot if one is due. If work remains, it schedules another turn.
        """
        context, log, pending = self.context, self.log, self.pending
        replica, reads, writes = context.replica, pending.reads, pending.writes
        installing, skips = self.snapshots.installing, log.encoding.skips
        end = context.server.apply_end
        if replica.is_diverged or not (
            end > replica.last_applied + 1
            or reads.confirmed
            or reads.local
            or installing.has_steps
            or skips.named
            or writes.replaced
            or pending.order.early_bytes
            or self.snapshots.is_log_unverifiable
        ):
            return
        deadline = context.clock() + APPLY_SECONDS
        if installing.has_steps and not context.calls.run("restore", installing.advance, deadline):
            if not installing.is_held:
                context.turns.schedule()
            return
        if context.settings.hold:
            self._answer_committed()
            return
        end = self._before_possible_skips(end)
        self._apply(end, deadline)
        if not context.turns.is_open:
            # The state machine has stopped the node from within `apply`.
            return
        if replica.is_restoring:
            context.turns.schedule()
            return
        last_applied = replica.last_applied
        # A restored backup may have a later cluster time, and new entries must not be earlier.
        if replica.last_time_us > log.encoding.log_time_us:
            log.encoding.advance_to(replica.last_time_us)
        if writes.replaced:
            writes.settle_replaced(last_applied + 1, replica.last_applied_term, self._term_at)
        is_working = (reads.confirmed or reads.local) and self._answer_reads(last_applied)
        if log.cache.size_bytes > log.cache.limit_bytes:
            log.cache.evict(min(last_applied, context.server.log.saved_index) + 1)
        self.snapshots.consider(last_applied)
        released = pending.order.early_bytes and pending.order.release()
        may_go_on = last_applied + 1 < end and not replica.restorations.is_waiting
        if (may_go_on and not self.awaits_majority()) or reads.queued or released or is_working:
            context.turns.schedule()

    def _before_possible_skips(self, end: int) -> int:
        """Prepare the known skips, and return `end` or the first entry that may yet be skipped."""
        replica, skips = self.context.replica, self.log.encoding.skips
        if skips.named or replica.stops_on_error:
            end = skips.prepare_apply(replica, self._safe_end())
        if skips.announced:
            end = self._before_announced_skip(end)
        if replica.class_machine is not None:
            end = self._before_doubtful_switch(end)
        return end

    def _safe_end(self) -> int:
        """Return the exclusive end of the entries that are safe to apply now.

        If a failing command stops the node, a later committed entry may skip that command, and may
        not have arrived yet. A node that is catching up therefore applies nothing until it has the
        whole committed log, or has run out of space to buffer it.
        """
        replica = self.context.replica
        waits = replica.stops_on_error and self._awaits_entries(LOOK_AHEAD_BYTES)
        return replica.last_applied + 1 if waits else self.context.server.apply_end

    def _before_announced_skip(self, end: int) -> int:
        """Return `end`, or the index of an entry that peers skip, until the skip entry arrives."""
        server = self.context.server
        term = 0 if self._is_behind() else server.log.term_at(server.commit_index)
        awaited = self.log.encoding.skips.first_awaited(self.context.replica.last_applied, term)
        return awaited if awaited < end and self._has_room(math.inf) else end

    def _before_doubtful_switch(self, end: int) -> int:
        """Return `end`, or the index of a schema switch for which a skip entry may yet arrive.

        Its migration may have failed, and this node may run the former or the corrected code.
        """
        replica = self.context.replica
        replica.delays_switch = self._awaits_entries(math.inf)
        is_next = replica.delayed_index == replica.last_applied + 1 != replica.skips.next
        return min(end, replica.delayed_index) if replica.delays_switch and is_next else end

    def _unconfirmed_index(self) -> int:
        """Return the index of a migration whose outcome is not known to be final, or 0.

        A success is final once a majority has the same digest, and a failure once it is skipped.
        """
        if unconfirmed := self.context.replica.skips.unconfirmed:
            return min(unconfirmed)
        return 0 if self.is_agreed(self._migrated_index) else self._migrated_index

    def is_undecided(self) -> bool:
        """Return whether the outcome of a migration is not final, and may yet become so."""
        index = self._unconfirmed_index()
        return bool(index) and not self.is_incomparable(index)

    def awaits_majority(self) -> bool:
        """Return whether applying waits until the outcome of a migration is final.

        Another outcome would change the results of the writes behind the switch, so a node that
        would answer them waits.
        """
        if not self.is_undecided():
            return False
        context, server = self.context, self.context.server
        if 0 < self.log.encoding.skips.at(self._unconfirmed_index()) < server.apply_end:
            return False
        appended = self.pending.writes.appended
        answers = type(server.state) is Leader or not all(each.answered for each in appended)
        # In these cases the outcome may be final only after this node applies more entries.
        return answers and not (context.storage.full or self.pending.is_behind)

    def _awaits_entries(self, most_bytes: float) -> bool:
        """Return whether committed entries are missing, and fewer bytes than that are unapplied."""
        # A node with a full disk must go on applying, since only a snapshot frees space.
        return self._is_behind() and not self.context.storage.full and self._has_room(most_bytes)

    def _is_behind(self) -> bool:
        # The length of the log says nothing, because a leader may yet replace its last entries.
        return self.leader_commit > self.context.server.commit_index

    def _has_room(self, most_bytes: float) -> bool:
        """Return whether fewer bytes than that are unapplied, and the node would accept more."""
        context, log = self.context, self.context.server.log
        following = context.replica.last_applied + 1
        # The node accepts no entries beyond `unapplied_bytes`, so waiting for more would deadlock.
        most_bytes = min(most_bytes, context.settings.bounds.unapplied_bytes)
        return (
            following > log.last_index or log.size_bytes(following, log.last_index + 1) < most_bytes
        )

    def _answer_committed(self) -> None:
        """Answer the committed writes on a node that the setting `hold` keeps from applying."""
        server, writes = self.context.server, self.pending.writes
        writes.committed(server.apply_end)
        if writes.replaced:
            last_term = self._term_at(server.apply_end - 1)
            writes.settle_replaced(server.apply_end, last_term, self._term_at)
        # Evict unapplied records too, or the whole log would stay in memory.
        self.log.cache.evict(server.log.saved_index + 1)

    def _apply(self, end: int, deadline: float) -> None:
        context, writes = self.context, self.pending.writes
        replica, restorations = context.replica, context.replica.restorations
        while context.turns.is_open and replica.last_applied + 1 < end:
            if replica.class_machine is not None and self.awaits_majority():
                break
            # The cleanup of a snapshot could undo a restore, and a backup may need that snapshot.
            restorations.is_held, restorations.is_waiting = self.snapshots.is_taking, False
            following = replica.last_applied + 1
            begins, reached, records, offset = self._begun
            if begins != following or reached > end:
                reached, records = self.log.cache.slice(following, end, APPLY_BYTES)
                offset = 0
            want_from, want_end = writes.wanted if writes.appended else (0, 0)
            applied = context.calls.run(
                "apply", replica.apply, records, offset, want_from, want_end, deadline, True
            )
            if applied.results:
                writes.applied(applied.first_result, applied.results, context.clock())
            if replica.marked_index == replica.last_applied >= following:
                self.marked()
            if replica.migrated_index == replica.last_applied >= following:
                self._migrated_index = replica.migrated_index
                self.migrated()
            if replica.last_applied + 1 < reached:
                # Keep the records, since rereading them from disk could use up every turn.
                self._begun = (replica.last_applied + 1, reached, records, applied.offset)
                break
            self._begun = NOTHING_BEGUN
            if context.clock() >= deadline:
                break

    def _answer_reads(self, last_applied: int) -> bool:
        """Answer the reads that are ready, and return whether some were postponed."""
        context, reads = self.context, self.pending.reads
        is_working, is_late, deadline = False, False, context.clock() + ANSWER_SECONDS
        for batch in reads.ready(last_applied, context.clock, self.age_seconds):
            is_late = is_late or context.clock() >= deadline
            if is_late:
                reads.postpone(batch, is_slow=False)
                continue
            answers = context.replica.answers
            results = context.calls.run("query", answers, batch.queries, not is_working, True)
            if results is None:
                is_working = True
                reads.postpone(batch)
            elif LONG in results:
                self.pending.long_queries.take(batch, results)
            else:
                self.pending.answers.put(batch, results)
        return is_working or is_late

    def age_seconds(self) -> float:
        """Return the seconds since the state was last known to be current, or infinity."""
        context = self.context
        return self.staleness.age_seconds(context.server, context.replica, context.clock())

    def _term_at(self, index: int) -> int:
        try:
            return self.context.server.log.term_at(index)
        except KeyError as error:
            raise InvariantViolated(
                f"entry {index} was compacted before it was applied; this is a bug"
            ) from error
