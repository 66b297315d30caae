"""All that goes into the core: a closed union. An unknown event is an error.

The node gathers what happened in one reactor turn and hands it over in order; time
is an argument of the step, never an event.
"""

from __future__ import annotations

from enum import Enum

from raft.core.configuration import Configuration, Member
from raft.core.messages import Message
from raft.core.values import value


@value
class Received:
    """`message` arrived from the server `sender`, whose identity the transport vouches for."""

    sender: str
    message: Message


@value
class Saved:
    """Everything up to save `ticket` is on stable storage."""

    ticket: int


@value
class Propose:
    """Append `count` commands of `size_bytes` (their records) in all, if this server leads.

    `request` is the node's number for the batch; it comes back in the answer.
    """

    request: int
    count: int
    size_bytes: int


@value
class Read:
    """Find the index from which a linearizable read may be answered [RULES R1-R8].

    `request` stands for any number of reads that arrived together. A follower asks its
    leader. With `lease` a leader that has a valid lease asks no other server [RULES R9].
    """

    request: int
    lease: bool = False


@value
class CancelReads:
    """Forget these read requests: their callers have given up."""

    requests: tuple[int, ...]


@value
class TransferLeadership:
    """Hand the leadership to `target`, or to the most up-to-date voter [RULES M10].

    `TransferEnded` carries `request` if the transfer is refused or given up.
    """

    target: str | None = None
    request: int = 0


@value
class Excluded:
    """A member says: the committed configuration at `index` is without this server [RULES M6]."""

    index: int


class Standing(Enum):
    """What others have said of a server that holds no more than founding a cluster writes."""

    FREE = "free"
    """Nothing: it may found its cluster."""
    LATE = "late"
    """Its cluster has committed entries, or it knows no members: it founds none."""
    OUTLIVED = "outlived"
    """Its cluster knows it with another data directory, or has removed it: it has no vote."""


@value
class Founding:
    """What this server may do as long as its log has no entry of a leader [RULES M8, M9].

    For `wait_seconds` from this step on it waits for other first members to object: it does not
    stand for election, and votes for no server. `founders` found a cluster by an order. Unlike any
    other founder, they are elected by servers that know no members. See `raft.core.founding`.
    """

    standing: Standing = Standing.FREE
    wait_seconds: float = 0.0
    founders: frozenset[str] = frozenset()


@value
class Bootstrap:
    """Start a new cluster: `configuration` becomes entry 1 of term 1 [RULES M8]."""

    configuration: Configuration


@value
class ChangeConfiguration:
    """Make `members` the cluster, the whole of it, by as many steps as it takes [RULES M3, M5].

    `expected_index` is the index of the configuration from which the caller computed it, or
    None for any [RULES M4]. A member keeps the incarnation that is pinned for it, and may be
    named with no other. `force` begins the change even if too few of the future voters are
    heard: they must come back before anything is committed again. If newcomers catch up first,
    the step after that still waits for them.
    """

    request: int
    members: tuple[Member, ...]
    expected_index: int | None = None
    force: bool = False


@value
class PinIncarnations:
    """The (id, incarnation) of servers that were heard: pin those not pinned yet [RULES M7].

    Ignored if this server may not change the configuration: tell it again later.
    """

    incarnations: tuple[tuple[str, str], ...]


@value
class Unfit:
    """`server`, which is joining, cannot become a voter, for `reason`: give the change up.

    Ignored if it does not catch up here: tell it again later.
    """

    server: str
    reason: str


@value
class Unreachable:
    """The last messages to `peer` may be lost: probe it before sending more [RULES L7]."""

    peer: str


@value
class PeerDown:
    """The connections of `peer` are closed, and its host refuses a new one [RULES E12]."""

    peer: str


@value
class Resumed:
    """A slow call into a state machine has returned; it began at `began_at` [RULES E11]."""

    began_at: float
    progress_seconds: float = 0.0
    """The part of the call up to the last progress that the machine has reported."""


@value
class SnapshotSaved:
    """This server has saved a snapshot of its own, up to `index`; older log may go.

    `keep` is the number of trailing entries that stay in the log, for followers that are
    nearly there [RULES N4].
    """

    index: int
    keep: int = 0


@value
class SnapshotSent:
    """The transfer of the snapshot up to `index` to `peer` ended, well or not."""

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
    | Founding
    | Bootstrap
    | ChangeConfiguration
    | PinIncarnations
    | Unfit
    | Unreachable
    | PeerDown
    | Resumed
    | SnapshotSaved
    | SnapshotSent
)
