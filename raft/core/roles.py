"""What each role keeps, and nothing that outlives the role."""

from __future__ import annotations

import math
from collections import deque

from attrs import Factory, define

from raft.core.progress import Progress
from raft.core.values import value


@define
class Follower:
    """Answers. `verified_index` is how far the log matches that of `leader` (of this term).

    Within a term what is verified stays so, because the leader's log only grows.
    """

    leader: str | None = None
    verified_index: int = 0
    sequence: int = 0
    """The highest sequence seen of that leader; acknowledgements echo it."""
    owes_acknowledgement: bool = False
    """Entries were taken in whose save is not done: the answer follows it [RULES L1]."""


@define
class PreCandidate:
    """Asks whether an election would succeed; term and vote stay as they are."""

    granted: set[str]


@define
class Candidate:
    """Gathers votes. Its own counts once it is saved, like anyone's [RULES E1]."""

    asked_at: float = -math.inf
    """When it asked for them."""
    granted: set[str] = Factory(set)


@value
class ReadOrigin:
    """The origin of a read: this node itself (`peer` None), or a peer's `request`."""

    request: int
    peer: str | None = None


@define
class ForwardedRead:
    """A read that a follower passed on to its leader, and when it last asked."""

    request: int
    asked_at: float


@define
class ReadRound:
    """Reads that wait for a quorum to answer messages from `sequence` on [RULES R3]."""

    sequence: int
    index: int
    origins: list[ReadOrigin]


@define
class LeadershipTransfer:
    """A leadership transfer under way [RULES M10]."""

    target: str
    deadline: float
    sent: bool = False
    request: int = 0


@define
class Departure:
    """A server was removed by entry `index`, which it should get, and know to be committed.

    Messages of the leader from `sequence` on tell so; 0 while the entry is not committed. It
    has until `deadline` (monotonic seconds).
    """

    index: int
    deadline: float
    sequence: int = 0


@define
class CatchUp:
    """How a newcomer catches up, in rounds: each ends where the log ended when it began [D 4.2.1].

    The first ends at the entry that made it a learner, or after it.
    """

    round_end: int
    round_started: float
    moved_at: float
    """When it last came nearer, or had all entries (monotonic seconds)."""
    match_index: int = 0
    long_rounds: int = 0
    is_ready: bool = False


@define
class Leader:
    """Figure 2's volatile state on leaders, and the reads, per term."""

    progress: dict[str, Progress]
    first_index: int
    """The index of this term's no-op: once it is committed, reads may be served [RULES R1]."""
    heartbeat_deadline: float
    elected_at: float = -math.inf
    asked_at: float = -math.inf
    """When it asked for the votes that elected it: its first answers may take as long."""
    grace_until: float = -math.inf
    """Until when it reads the answers that arrived during its slow call [RULES E11]."""
    sequence: int = 0
    """The number of the last message sent; grows with each within the term."""
    waiting_reads: list[ReadOrigin] = Factory(list)
    round: ReadRound | None = None
    read_quorum: tuple[str, ...] = ()
    """The voters that confirmed a round first since the last heartbeat to all [RULES R11]."""
    beats: deque[tuple[int, float]] = Factory(deque)
    """(first sequence, time) of heartbeats that may still be answered: for leases only."""
    lease_given_up: bool = False
    """A TimeoutNow was sent in this term: it may still arrive [RULES R9]."""
    transfer: LeadershipTransfer | None = None
    catching_up: dict[str, CatchUp] = Factory(dict)
    blocked_since: float = math.inf
    """Since when all newcomers have caught up, but too few of the future voters are heard."""
    departing: dict[str, Departure] = Factory(dict)
    """Removed servers that must still hear of their removal."""
    is_leaving: bool = False
    """It is no voter of the committed configuration and hands over [RULES M6]."""
