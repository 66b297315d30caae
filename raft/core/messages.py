"""The messages between servers: Figure 2's RPCs, PreVote, TimeoutNow, KeepAlive and ReadIndex.

All messages are one-way. A result is a message of its own, which is matched to its request by the
term and, for a leader's request, by the leader's `sequence`. A message does not name its sender,
because the transport knows that more reliably. Messages hold only the *range* of their entries
(`Entries`), and the node keeps the bytes.
"""

from __future__ import annotations

from raft.core.configuration import Configuration
from raft.core.values import value


@value
class Run:
    """Consecutive entries of one term, up to but not including `end`.

    `size_bytes` is the total size of their records. A run starts where the previous one ends.
    """

    end: int
    term: int
    size_bytes: int


@value
class Entries:
    """The metadata of the entries from `start` on, without their payloads.

    On the receiver, `arrival` is the number under which the node holds the entries' records. On the
    sender it is 0. `configurations` holds (index, configuration) for each configuration entry, in
    order.
    """

    start: int
    runs: tuple[Run, ...] = ()
    configurations: tuple[tuple[int, Configuration], ...] = ()
    arrival: int = 0

    @property
    def end(self) -> int:
        """The index after the last entry; `start` when there are none."""
        return self.runs[-1].end if self.runs else self.start

    @property
    def size_bytes(self) -> int:
        """The size of all the records."""
        return sum(run.size_bytes for run in self.runs)


@value
class PreVote:
    """Asks whether the receiver would vote for the sender in `term`. Changes no state [D 9.6]."""

    term: int
    last_log_index: int
    last_log_term: int


@value
class PreVoteResult:
    """A grant carries the requested term, a refusal the voter's own [RULES E5]."""

    term: int
    vote_granted: bool


@value
class RequestVote:
    """Invoked by candidates to gather votes (section 5.2).

    `leadership_transfer` means that the old leader asked for this election, so voters do not refuse
    it as a disruption [D 4.2.3].
    """

    term: int
    last_log_index: int
    last_log_term: int
    leadership_transfer: bool = False


@value
class RequestVoteResult:
    """The voter's current term, for the candidate to update itself, and its answer."""

    term: int
    vote_granted: bool


@value
class AppendEntries:
    """Invoked by the leader to replicate entries (5.3); also the heartbeat (5.2).

    `sequence` numbers the leader's messages within its term. Results echo the highest one seen,
    which confirms reads and distinguishes late answers from new ones.
    """

    term: int
    prev_log_index: int
    prev_log_term: int
    entries: Entries
    leader_commit: int
    sequence: int


@value
class AppendEntriesResult:
    """The follower's answer. On success, its log is saved up to `match_index` [RULES L1].

    On success, `last_log_index` is the index up to which the follower's log matches, saved or not.
    If the leader sent more than that in an earlier message, it knows that the message was lost.

    On a refusal, `match_index` is the refused `prev_log_index`, and (`hint_index`, `hint_term`) is
    the follower's last entry with a term no higher than the requested one [RULES L6].
    `last_log_index` is the end of the follower's log; if it is below what the follower has
    acknowledged, the follower has lost data [RULES L5]. `repairing` means that the follower's log
    was damaged, and that it knows how far the log reached and is fetching the lost part again
    [RULES D1]. A message from an earlier term is refused with `sequence` 0, so that it does not
    count as answered.

    `promise_seconds` is how long the follower refuses other candidates after hearing from this
    leader: its own election timeout, or 0 without leader leases.
    """

    term: int
    success: bool
    match_index: int
    sequence: int
    last_log_index: int
    hint_index: int = 0
    hint_term: int = 0
    promise_seconds: float = 0.0
    repairing: bool = False


@value
class InstallSnapshot:
    """One chunk of the leader's snapshot (section 7). It also counts as contact with the leader.

    The node transfers the bytes, and the core sees only which snapshot it is. `done` means that the
    last chunk is durable on this server's disk and that the checksum is correct.
    """

    term: int
    last_included_index: int
    last_included_term: int
    configuration: Configuration
    configuration_index: int
    sequence: int
    done: bool = False


@value
class InstallSnapshotResult:
    """The follower's term, and its match index once the snapshot is installed.

    `offset_bytes` is how much of the snapshot has arrived without a gap. The node uses it for flow
    control, and the core ignores it.
    """

    term: int
    match_index: int
    sequence: int
    done: bool = False
    offset_bytes: int = 0


@value
class TimeoutNow:
    """The leader of `term` asks the receiver to campaign at once [D 3.10]."""

    term: int


@value
class KeepAlive:
    """Shows only that the sender is alive in `term`, as its leader if `leads` [RULES E10]."""

    term: int
    leads: bool
    wait_seconds: float = 0.0
    """How long a leader may be unable to send anything [RULES E13]."""


@value
class ReadIndex:
    """A follower asks its leader which index it must have applied to serve a read [D 6.4]."""

    term: int
    request: int


@value
class ReadIndexResult:
    """The read index for `request`, or None if the receiver is not the leader; retry then."""

    term: int
    request: int
    index: int | None


Message = (
    PreVote
    | PreVoteResult
    | RequestVote
    | RequestVoteResult
    | AppendEntries
    | AppendEntriesResult
    | InstallSnapshot
    | InstallSnapshotResult
    | TimeoutNow
    | KeepAlive
    | ReadIndex
    | ReadIndexResult
)
