"""The events that the core accepts. They form a closed union, and any other event is an error.

The node collects the events of one reactor turn and passes them in order. The time is an argument
of the step, never an event.
"""

from __future__ import annotations

from enum import Enum

from raft.core.configuration import Configuration, Member
from raft.core.messages import Message
from raft.core.values import value


@value
class Received:
    """`message` arrived from the server `sender`, whose identity the transport has checked."""

    sender: str
    message: Message


@value
class Saved:
    """All saves up to and including `ticket` are on stable storage."""

    ticket: int


@value
class Propose:
    """Append `count` commands, whose records total `size_bytes`, if this server is the leader.

    `request` is the node's number for the batch, and is returned in `Accepted` or `Rejected`.
    """

    request: int
    count: int
    size_bytes: int


@value
class Read:
    """Find the index that must be applied before a linearizable read is answered [RULES R1-R8].

    `request` identifies a group of reads that arrived together. A follower asks its leader for the
    index. With `lease`, a leader that holds a valid lease asks no other server [RULES R9].
    """

    request: int
    lease: bool = False


@value
class CancelReads:
    """Forget these read requests, because their callers no longer wait for them."""

    requests: tuple[int, ...]


@value
class TransferLeadership:
    """Transfer the leadership to `target`, or to the most up-to-date voter [RULES M10].

    `TransferEnded` carries `request` if the transfer is refused or abandoned.
    """

    target: str | None = None
    request: int = 0


@value
class Excluded:
    """A member reports that the committed configuration at `index` lacks this server [RULES M6]."""

    index: int


class Standing(Enum):
    """What peers have reported about a server whose log holds at most the bootstrap entry."""

    FREE = "free"
    """No peer has objected, so the server may bootstrap its cluster."""
    LATE = "late"
    """It may not bootstrap: its cluster has committed entries already, or it knows no members."""
    OUTLIVED = "outlived"
    """It may not vote: its cluster knows it with another data directory, or has removed it."""


@value
class SetStanding:
    """Sets what this server may do while its log has no entry from a leader [RULES M8, M9].

    For `wait_seconds` from this step on, the server waits for the other initial members to object
    to the bootstrap, and neither campaigns nor votes. `initiators` are the servers that were
    explicitly asked to bootstrap a cluster. Unlike other bootstrapping servers, they can get the
    votes of servers that know no members. See `raft.core.bootstrap`.
    """

    standing: Standing = Standing.FREE
    wait_seconds: float = 0.0
    initiators: frozenset[str] = frozenset()


@value
class Bootstrap:
    """Start a new cluster: `configuration` becomes entry 1 of term 1 [RULES M8]."""

    configuration: Configuration


@value
class ChangeConfiguration:
    """Change the whole member list to `members`, in as many steps as needed [RULES M3, M5].

    `expected_index` is the index of the configuration from which the caller computed the list, or
    None to accept any [RULES M4]. A member keeps its pinned incarnation, and naming another one is
    refused. `force` begins the change even if too few of the future voters are reachable, in which
    case nothing is committed until they return. If new voters must catch up first, the step after
    the catch-up still waits for a reachable majority.
    """

    request: int
    members: tuple[Member, ...]
    expected_index: int | None = None
    force: bool = False


@value
class PinIncarnations:
    """Record these (id, incarnation) pairs for members that have no incarnation yet [RULES M7].

    The event is ignored if this server may not change the configuration now, so repeat it later.
    """

    incarnations: tuple[tuple[str, str], ...]


@value
class Fit:
    """The joining `server` has applied the log, so it may vote once it keeps up [RULES M12].

    The event is ignored unless this server leads that catch-up.
    """

    server: str


@value
class Busy:
    """The joining `server` is in a call into its state machine, which counts as progress.

    The event is ignored unless this server leads that catch-up.
    """

    server: str


@value
class Unfit:
    """Abandon the membership change, because the joining `server` cannot vote, for `reason`.

    The event is ignored unless this server leads that catch-up and may change the configuration
    now, so repeat it later.
    """

    server: str
    reason: str


@value
class Overtook:
    """The heartbeat `sequence` of `term` has left for `peer` before entries that preceded it."""

    peer: str
    term: int
    sequence: int


@value
class Unreachable:
    """Recent messages to `peer` may be lost, so probe it before sending more [RULES L7]."""

    peer: str


@value
class Priorities:
    """The voters' priorities have changed. They are empty if all are equal [RULES E14]."""

    of_voters: dict[str, int]


@value
class PeerDown:
    """The connections of `peer` are closed, and its host refuses a new one [RULES E12]."""

    peer: str
    has_backlog: bool = False
    """Whether this server would have many entries to apply before it could serve as the leader."""


@value
class Resumed:
    """A slow call into the state machine, which began at `began_at`, has returned [RULES E11]."""

    began_at: float
    progress_seconds: float = 0.0
    """The time from the start of the call to the state machine's last report of progress."""


@value
class SnapshotSaved:
    """This server has saved its own snapshot up to `index`, so the log may be compacted.

    `keep` is the number of entries up to `index` that stay in the log, for followers that lag only
    a little [RULES N4].
    """

    index: int
    keep: int = 0


@value
class SnapshotSent:
    """The transfer of the snapshot at `index` to `peer` has ended, successfully if `ok`."""

    peer: str
    index: int
    ok: bool


Event = (
    Received
    | Saved
    | Propose
    | Read
    | CancelReads
    | TransferLeadership
    | Excluded
    | SetStanding
    | Bootstrap
    | ChangeConfiguration
    | PinIncarnations
    | Fit
    | Busy
    | Unfit
    | Overtook
    | Unreachable
    | PeerDown
    | Priorities
    | Resumed
    | SnapshotSaved
    | SnapshotSent
)
