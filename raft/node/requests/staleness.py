"""Since when a server knows its own state to be current: the age of local reads [RULES R10].

A leader says in every AppendEntries up to where the log is committed. A server that has
applied up to there, and an entry of that leader's own term, has all that was committed when the
message left: a new leader's word alone may lag behind what its predecessor had acknowledged.
A leader's own state is current as of the last contact with a quorum.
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

NOTES = 1024
"""The most words of a leader that are kept while the machine is behind them."""

SETTLED_AT = 16
"""From this number of words on, those that are applied are dropped before anybody asks."""

LONG_TURN_HEARTBEATS = 2


@define(eq=False)
class Staleness:
    """What a server was told of the commit index, and when; `known_at` is what came of it."""

    known_at: float = -math.inf
    """The state is known to have been current at this time (monotonic seconds)."""
    arrived: list[tuple[str, int, int]] = Factory(list)
    """(leader, term, commit index) of this turn's messages."""
    _notes: deque[tuple[int, int, float]] = Factory(deque)
    """(commit index, term, time), not applied yet."""
    turned_at: float = -math.inf
    """The time of the last turn. A turn in which nothing has `arrived` only sets this."""

    def heard(self, sender: str, message: ms.AppendEntries) -> None:
        """Take a message; `judge` tells after the step whether its sender leads."""
        self.arrived.append((sender, message.term, message.leader_commit))

    def judge(self, server: Server, replica: Replica, now: float) -> None:
        """Believe what arrived from the present leader.

        What arrives after a long silence may have been waiting in this stalled process, so it
        counts from the turn before: from when it can have arrived at the earliest.
        """
        before, self.turned_at = self.turned_at, now
        longest = LONG_TURN_HEARTBEATS * server.options.heartbeat_seconds
        at = now if now - before <= longest else before
        if len(self._notes) >= SETTLED_AT:
            self._settle(replica)
        leader = server.state.leader if type(server.state) is Follower else None
        for sender, term, commit_index in self.arrived:
            if term == server.current_term and sender == leader:
                self._note(commit_index, term, at)
        self.arrived.clear()

    def age_seconds(self, server: Server, replica: Replica, now: float) -> float:
        """Return for how long the state has not been known to be current; may be infinite."""
        if isinstance(server.state, Leader):
            contact = quorum_contact(server, server.state)
            self._note(server.commit_index, server.current_term, contact)
        self._settle(replica)
        return max(0.0, now - self.known_at)

    def _settle(self, replica: Replica) -> None:
        notes = self._notes
        applied, term = replica.last_applied, replica.last_applied_term
        while notes and applied >= notes[0][0] and term >= notes[0][1]:
            self.known_at = max(self.known_at, notes.popleft()[2])

    def _note(self, commit_index: int, term: int, at: float) -> None:
        notes = self._notes
        same = notes and notes[-1][:2] == (commit_index, term)
        if same or len(notes) >= NOTES:
            # The later word stands for the earlier one: it asks for no less, and is newer.
            at = max(at, notes.pop()[2])
        notes.append((commit_index, term, at))
