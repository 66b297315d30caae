"""Log compaction and InstallSnapshot as the protocol sees them (section 7) [RULES N1, N5, N6].

The node transfers the bytes. This module decides which follower needs a snapshot, how an installed
snapshot changes the log, and when the log may be compacted.

This module enforces these rules:

N1  A snapshot is written, fsynced, renamed and recorded in the log before any of the log is
    dropped.
N2  A snapshot shows the state at one moment, although commands are applied while it is written.
N3  A snapshot is triggered by the size of the log relative to the last snapshot, by the number of
    entries, or by a request. Servers take turns.
N4  Entries that a follower still needs stay in the log, up to a limit.
N5  A snapshot is sent in chunks, which are checksummed and count as contact with the leader. An
    interrupted transfer resumes where it stopped.
N6  If the log holds the last entry of a received snapshot, the entries after it are kept. Otherwise
    the log is discarded, and starts again after the snapshot.
N7  At startup, a server uses its newest snapshot if that is intact, and otherwise the previous one.
N8  A restored backup replaces the state at one log index, after all earlier entries.
N9  A restart snapshot shortens the replay at a start, and compacts nothing. A start uses it only if
    the log has its last entry, no later entry skips one that it covers, and the code that those
    entries run is unchanged.
N10  An isolated child checks each snapshot of a hand-written state machine. A failure keeps the
    log, within a bound. An impossible check changes nothing. No check stops a server or a backup.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft.core import membership, replication
from raft.core.events import SnapshotSaved, SnapshotSent
from raft.core.messages import InstallSnapshot, InstallSnapshotResult
from raft.core.outputs import Compacted, RestoreSnapshot, StartSnapshot
from raft.core.progress import SNAPSHOT, Progress
from raft.core.roles import Leader
from raft.errors import InvariantViolated

if TYPE_CHECKING:
    from raft.core.server import Server


def saved(server: Server, event: SnapshotSaved) -> None:
    """Compact the log up to this server's own snapshot, except for the last `keep` entries."""
    if event.index >= server.apply_end:
        raise InvariantViolated(
            f"a snapshot up to entry {event.index} was saved, but the log is applied only up to "
            f"entry {server.apply_end - 1}; this is a bug"
        )
    server.snapshot_index = max(server.snapshot_index, event.index)
    cut = event.index - event.keep
    if cut >= server.log.first_index:
        server.log.compact(cut)
        server.pending.changes.append(Compacted(cut))


def start(server: Server, leader: Leader, peer: str, progress: Progress) -> None:
    """Ask the node to send its newest snapshot to `peer`, and stop sending it entries."""
    progress.send_snapshot()
    progress.snapshot_index = server.snapshot_index
    leader.sequence += 1
    server.pending.start_snapshots.append(StartSnapshot(peer, leader.sequence))


def sent(server: Server, event: SnapshotSent) -> None:
    """Handle the end of a snapshot transfer by probing the follower's expected position.

    After a failure, the leader first waits to hear from the follower. Otherwise a transfer that
    fails immediately would be restarted in a tight loop [RULES N5].
    """
    leader = server.state
    if not isinstance(leader, Leader):
        return
    progress = leader.progress.get(event.peer)
    if progress is not None and progress.state is SNAPSHOT:
        progress.probe(event.index + 1 if event.ok else progress.match_index + 1)
        progress.paused = not event.ok
        if not event.ok:
            membership.transfer_failed(leader, event.peer)


def receive(server: Server, sender: str, request: InstallSnapshot) -> None:
    """Count a chunk as contact with the leader, and install the snapshot once it is durable."""
    if request.term < server.current_term:
        # A sequence number from an earlier term is not echoed; see `replication._refuse`.
        server.send(sender, InstallSnapshotResult(server.current_term, 0, sequence=0))
        return
    follower = replication.hear_leader(server, sender, request.sequence)
    index = request.last_included_index
    if not request.done:
        match = min(follower.verified_index, server.log.saved_index)
        server.send(sender, InstallSnapshotResult(server.current_term, match, request.sequence))
        return
    if index > server.commit_index:
        _install(server, request)
        # Entries that were verified in this step may have been discarded with the old log.
        follower.verified_index = min(follower.verified_index, server.log.last_index)
    # Committed entries are the same everywhere, so even an outdated snapshot is a match.
    follower.verified_index = max(follower.verified_index, index)
    match = max(index, min(follower.verified_index, server.log.saved_index))
    result = InstallSnapshotResult(server.current_term, match, request.sequence, done=True)
    server.send(sender, result, after=server.last_ticket)


def _install(server: Server, request: InstallSnapshot) -> None:
    """Install a snapshot. The log after it is kept only if it holds its last entry [RULES N6]."""
    index, term = request.last_included_index, request.last_included_term
    pending, log = server.pending, server.log
    untouched = pending.truncate_from is None or pending.truncate_from > index
    keep_log = index < pending.log_end and untouched and log.matches(index, term)
    if not keep_log:
        pending.append, pending.truncate_from = [], None
        log.restart_after(index, term, server.commit_index)
        log.configurations = [(request.configuration_index, request.configuration)]
        pending.log_end = index + 1
    pending.restore = RestoreSnapshot(index, term, request.configuration, keep_log)
    server.snapshot_index = server.commit_index = index
    if keep_log:
        log.compact(index)
    server.log_changed()
    server.configuration_changed()


def receive_result(server: Server, sender: str, result: InstallSnapshotResult) -> None:
    """Record the contact, and resume replication once the follower has the snapshot."""
    found = replication.answering(server, sender, result.term, result.sequence)
    if found is None or not result.done:
        return
    leader, progress = found
    progress.matched(min(result.match_index, server.log.last_index), leader.sequence)
    if progress.state is SNAPSHOT and progress.match_index >= progress.snapshot_index:
        progress.replicate(progress.match_index)
