"""Tracks when a node's state was last known to be current, the age of local reads [RULES R10].

Every AppendEntries carries the leader's commit index. Once a node has applied up to that index, and
has applied an entry of that leader's term, it has everything that was committed when the message
was sent. The second condition is needed because a new leader's commit index may lag behind what its
predecessor acknowledged. A leader's own state is current as of its last contact with a quorum.
"""

from __future__ import annotations

import math
from collections import deque

from attrs import Factory, define

from raft.core import messages as ms
from raft.core.replication import quorum_contact
from raft.core.roles import Follower, Leader
from raft.core.server import Server
from raft.replica import Replica

MOST_ANNOUNCEMENTS = 1024
"""The maximum number of announced commit indexes that are kept until they are applied."""

SETTLED_AT = 32
"""At this many announcements, the applied ones are dropped without waiting for a read. It exceeds
the number of entries that a follower may leave unapplied, or each message would try in vain."""

LONG_TURN_HEARTBEATS = 2


@define(eq=False)
class Staleness:
    """Derives from the leader's commit indexes when this node's state was last known current."""

    known_at: float = -math.inf
    """The state is known to have been current at this time (monotonic seconds)."""
    arrived: list[tuple[str, int, int]] = Factory(list)
    """(leader, term, commit index) of this turn's messages."""
    _announcements: deque[tuple[int, int, float]] = Factory(deque)
    """(commit index, term, time) of the announcements that have not been applied yet."""
    turned_at: float = -math.inf
    """The time of the last turn. The caller sets it directly if nothing has `arrived`."""
    _computed_at: float = math.nan

    def heard(self, sender: str, message: ms.AppendEntries) -> None:
        """Keep a message until `record_arrivals` checks, after the step, that its sender leads."""
        self.arrived.append((sender, message.term, message.leader_commit))

    def record_arrivals(self, server: Server, replica: Replica, now: float) -> None:
        """Record the commit indexes that arrived from the current leader in this turn.

        After a long gap between turns, a message may have been waiting while this process was
        stalled. It is then dated to the previous turn, the earliest time at which it can have
        arrived.
        """
        before = self.turned_at
        self.turned_at = now
        longest = LONG_TURN_HEARTBEATS * server.options.heartbeat_seconds
        at = now if now - before <= longest else before
        if len(self._announcements) >= SETTLED_AT:
            self._settle(replica)
        leader = server.state.leader if type(server.state) is Follower else None
        for sender, term, commit_index in self.arrived:
            if term == server.current_term and sender == leader:
                self._record(commit_index, term, at)
        self.arrived.clear()

    def age_seconds(self, server: Server, replica: Replica, now: float) -> float:
        """Return the seconds since the state was last known to be current, or infinity."""
        if isinstance(server.state, Leader):
            contact = quorum_contact(server, server.state)
            self._record(server.commit_index, server.current_term, contact)
        self._settle(replica)
        return max(0.0, now - self.known_at)

    def age_between_steps(self, server: Server, replica: Replica, now: float) -> float:
        """Return `age_seconds`, whose inputs are read only once after each step of the core."""
        if self._computed_at == server.now and now >= self.known_at:
            return now - self.known_at
        self._computed_at = server.now
        return self.age_seconds(server, replica, now)

    def _settle(self, replica: Replica) -> None:
        announcements = self._announcements
        applied, term = replica.last_applied, replica.last_applied_term
        while announcements and applied >= announcements[0][0] and term >= announcements[0][1]:
            if (at := announcements.popleft()[2]) > self.known_at:
                self.known_at = at

    def _record(self, commit_index: int, term: int, at: float) -> None:
        announcements = self._announcements
        same = announcements and announcements[-1][:2] == (commit_index, term)
        if same or len(announcements) >= MOST_ANNOUNCEMENTS:
            # The new announcement replaces the last one: its index is no lower, and it is newer.
            at = max(at, announcements.pop()[2])
        announcements.append((commit_index, term, at))
