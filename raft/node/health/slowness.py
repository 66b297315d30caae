"""What takes longer than an election timeout allows is told, with what was measured.

The node's timer says when it came late, and a turn when it took long: the reactor stood still, for
other code or with the whole process. Several times in an election timeout, at the end of a turn,
a look finds how long the disk has been at a save, how long a leader has had no answer from each
member that it is connected to, and how long the answers take. The watch has no timer of its own:
what is told is a lower bound, as fine as the heartbeats are.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

from attrs import Factory, define
from twisted.logger import Logger

from raft.core.roles import Leader
from raft.node.context import NodeContext, Serving

_log = Logger()

BEATS: Final = 5
"""How often in an election timeout it looks at most."""
SLOW: Final = 0.5
"""What takes more than this part of an election timeout is told."""
QUIET_SECONDS: Final = 60.0
"""How long nothing more is said of a matter after it was told."""

REMEDIES: Final = {
    "stall": "the node's process did nothing for {seconds:.2f} s: other code blocks its reactor, "
    "or its host lacks processor time or memory",
    "save": "the disk has been at one save for {seconds:.2f} s and more",
    "silence": "the leader had no answer for {seconds:.2f} s from {peer}, to which it is connected",
    "trip": "a message to {peer} and its answer take {seconds:.2f} s and more",
}


@define(eq=False)
class Slowness:
    """One matter: how often it was found to take too long, and how long at most.

    Attributes:
        count: at how many looks it did.
        longest_seconds: the longest so far.
    """

    count: int = 0
    longest_seconds: float = 0.0
    _quiet_until: float = 0.0

    def add(self, seconds: float) -> None:
        """Count it."""
        self.count += 1
        self.longest_seconds = max(self.longest_seconds, seconds)

    def took(self, seconds: float, now: float) -> bool:
        """Count it; return whether to tell of it."""
        self.add(seconds)
        if now < self._quiet_until:
            return False
        self._quiet_until = now + QUIET_SECONDS
        return True


@define(eq=False)
class SlownessWatch:
    """Looks at one node while that serves.

    Attributes:
        stalls, saves, silences, trips: what took too long, of each kind.
        due: the time of the next `look`.
    """

    context: NodeContext
    serving: Serving
    unsaved: Sequence[tuple[int, object, object]]
    """The saves under way, oldest first; each begins with its ticket."""
    stalls: Slowness = Factory(Slowness)
    saves: Slowness = Factory(Slowness)
    silences: Slowness = Factory(Slowness)
    trips: Slowness = Factory(Slowness)
    due: float = 0.0
    recent_stall: float = 0.0
    """The longest stall since its reader set it to 0."""
    recent_lag: float = 0.0
    """The same without slow calls that only this node makes, such as queries.

    Another leader would have to make them too, so they are no reason to hand over.
    """
    _stalled_at: float = -math.inf
    _awaited: tuple[int, float] = (0, 0.0)
    """(storage's ticket, since when it is waited for at least)."""
    _connected: dict[str, float] = Factory(dict)
    """Since when each member has been seen to be connected, without a break."""
    _leader: Leader | None = None
    _asked: dict[str, tuple[float, int]] = Factory(dict)
    """Member -> (a moment, the number of the last message that this leader had sent then)."""

    @property
    def timeout_seconds(self) -> float:
        """The election timeout, at least."""
        return self.context.settings.options.election_timeout_seconds

    def stalled(self, seconds: float) -> None:
        """Take note that the process has done nothing else for the last `seconds`."""
        now = self.context.clock()
        # A long turn also makes the timer late: that is one stall.
        seconds = min(seconds, now - self._stalled_at)
        self.recent_stall = max(self.recent_stall, seconds)
        self.recent_lag = max(self.recent_lag, seconds)
        if seconds > SLOW * self.timeout_seconds and self.serving.is_on:
            self._tell("stall", self.stalls, seconds, now)
            self._begin_anew(now)

    def call_stalled(self, seconds: float, is_replicated: bool) -> None:
        """Count a slow call that has just ended as a stall; `SlowCalls` logs it."""
        self.recent_stall = max(self.recent_stall, seconds)
        if is_replicated:
            self.recent_lag = max(self.recent_lag, seconds)
        self.stalls.add(seconds)
        self._begin_anew(self.context.clock())

    def _begin_anew(self, now: float) -> None:
        # What waited meanwhile waited for this process, and not for its disk or a peer.
        self._stalled_at, self._awaited = now, (0, now)
        self._asked.clear()
        self._connected.clear()

    def look(self, turn_seconds: float = 0.0) -> None:
        """Look at disk and members, after a turn that took `turn_seconds`."""
        now, timeout = self.context.clock(), self.context.settings.options.election_timeout_seconds
        self.due, slow = now + timeout / BEATS, SLOW * timeout
        if turn_seconds > slow:
            self.stalled(turn_seconds)
        if self.unsaved and (waited := self.save_seconds(now)) > slow:
            self._tell("save", self.saves, waited, now)
        if self._leader is None and not isinstance(self.context.server.state, Leader):
            return
        if self._all_answer():
            return
        for peer, seconds in self._silent(now):
            if seconds > slow:
                self._tell("silence", self.silences, seconds, now, peer)
        for peer, seconds in self._answered(now):
            if seconds > slow:
                self._tell("trip", self.trips, seconds, now, peer)

    def _all_answer(self) -> bool:
        """Tell whether each member has answered all but the last message, and not long ago."""
        leader, server = self._leader, self.context.server
        if leader is None or leader is not server.state:
            return False
        since = self.context.clock() - SLOW * server.options.election_timeout_seconds
        for progress in leader.progress.values():
            missing = leader.sequence - progress.acked_sequence
            if progress.heard_at < since or missing >= 2 * len(leader.progress):
                return False
        self._asked.clear()
        return True

    def save_seconds(self, now: float) -> float:
        """Return how long the oldest save that is known to be under way has been so."""
        oldest = self.unsaved[0][0] if self.unsaved else 0
        if oldest != self._awaited[0]:
            self._awaited = (oldest, now)
        return now - self._awaited[1] if oldest else 0.0

    def _silent(self, now: float) -> Iterator[tuple[str, float]]:
        """Yield each member that is connected and should answer, and for how long it has not.

        While it was away it could not, however long it took to restart.
        """
        state = self.context.server.state
        if not isinstance(state, Leader):
            self._connected.clear()
            return
        # A member has nothing to answer between two heartbeats.
        heard_by = now - self.context.settings.options.heartbeat_seconds
        for peer, progress in state.progress.items():
            if not self.context.network.is_connected(peer):
                self._connected.pop(peer, None)
                self._asked.pop(peer, None)
                continue
            since = self._connected.setdefault(peer, now)
            if progress.has_answered:
                yield peer, max(0.0, heard_by - max(progress.alive_at, since))

    def _answered(self, now: float) -> Iterator[tuple[str, float]]:
        """Yield each member that has answered a message sent after a noted moment, and in how long.

        That message left with the next heartbeat, and its answer is seen at the next look.
        """
        leader = self.context.server.state
        if leader is not self._leader:
            self._leader = leader if isinstance(leader, Leader) else None
            self._asked.clear()
        if self._leader is None:
            return
        spare = 2 * self.context.settings.options.heartbeat_seconds + self.timeout_seconds / BEATS
        for peer, progress in self._leader.progress.items():
            since, sequence = self._asked.setdefault(peer, (now, self._leader.sequence))
            if progress.keepalive_at > since:
                # The member is busy, so the time of its answer says nothing about the network.
                self._asked[peer] = (now, self._leader.sequence)
            elif progress.acked_sequence > sequence:
                self._asked[peer] = (now, self._leader.sequence)
                yield peer, now - since - spare

    def _tell(
        self, kind: str, matter: Slowness, seconds: float, now: float, peer: str = ""
    ) -> None:
        if matter.took(seconds, now):
            _log.warn(
                "{id}: {what}; the election timeout is {timeout:g} s, and the cluster may lose its "
                "leader. If this comes again, find out why, or raise timings.election_timeout "
                "to {better:g} on all nodes.",
                id=self.context.id,
                what=REMEDIES[kind].format(seconds=seconds, peer=peer),
                timeout=self.timeout_seconds,
                better=better_timeout(seconds),
                matter=kind,
            )


def better_timeout(seconds: float) -> float:
    """Return an election timeout under which what took `seconds` would be no trouble."""
    return round(4 * seconds + 0.05, 1)
