"""Logs and counts delays near the election timeout, so that an operator can explain elections.

There are four kinds. A *stall* is a period in which the reactor did not run, which shows as a late
timer or a long turn. The other three are a slow write to the disk, a connected member that does not
answer the leader, and a slow round trip. They are sampled at the end of a turn, up to five times
per election timeout, so the measured durations are lower bounds.

The log advises a longer election timeout only if the delay can cost the cluster its leader, or
prevent an election. The delay of one follower is harmless while the others form a majority.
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
"""The maximum number of checks per election timeout."""
SLOW: Final = 0.5
"""A delay is reported if it exceeds this share of an election timeout."""
QUIET_SECONDS: Final = 60.0
"""The minimum interval between two log lines about the same kind of delay."""

REMEDIES: Final = {
    "stall": (
        "the node's process stalled for {seconds:.2f} s: other code is blocking its reactor, or "
        "its host lacks processor time or memory"
    ),
    "save": "a write to the disk has been pending for at least {seconds:.2f} s",
    "silence": "the leader had no answer for {seconds:.2f} s from {peer}, to which it is connected",
    "trip": "a round trip to {peer} takes at least {seconds:.2f} s",
}


@define(eq=False)
class Slowness:
    """The statistics of one kind of delay.

    Attributes:
        count: the number of checks that found such a delay.
        longest_seconds: the longest delay so far.
    """

    count: int = 0
    longest_seconds: float = 0.0
    _quiet_until: dict[bool, float] = Factory(dict)
    """When to log again, by `is_critical`, so that a harmless delay hides no critical one."""

    def add(self, seconds: float) -> None:
        """Count a delay of `seconds`."""
        self.count += 1
        self.longest_seconds = max(self.longest_seconds, seconds)

    def took(self, seconds: float, now: float, is_critical: bool) -> bool:
        """Count a delay of `seconds`, and return whether it should be logged."""
        self.add(seconds)
        if now < self._quiet_until.get(is_critical, 0.0):
            return False
        self._quiet_until[is_critical] = now + QUIET_SECONDS
        return True


@define(eq=False)
class SlownessWatch:
    """Watches a serving node for stalls, slow saves, silent members and slow round trips.

    Attributes:
        stalls, saves, silences, trips: the statistics of each kind of delay.
        due: the time of the next `check`.
    """

    context: NodeContext
    serving: Serving
    unsaved: Sequence[tuple[int, object, object]]
    """The saves in flight, oldest first. The first item of each is its storage ticket."""
    stalls: Slowness = Factory(Slowness)
    saves: Slowness = Factory(Slowness)
    silences: Slowness = Factory(Slowness)
    trips: Slowness = Factory(Slowness)
    due: float = 0.0
    recent_stall: float = 0.0
    """The longest stall since the reader of this value last reset it to 0."""
    recent_lag: float = 0.0
    """Like `recent_stall`, but without slow calls that only this node makes, such as queries.

    Those calls would move to the next leader, so they do not justify a leadership transfer.
    """
    _stalled_at: float = -math.inf
    _awaited: tuple[int, float] = (0, 0.0)
    """(storage ticket of the oldest save in flight, time at which it was first seen)."""
    _connected: dict[str, float] = Factory(dict)
    """For each member, the time since which it has been continuously connected."""
    _leader: Leader | None = None
    """The leadership to which `_asked` and `_trip_seconds` belong. A new one clears them."""
    _asked: dict[str, tuple[float, int]] = Factory(dict)
    """For each member: (a time, the number of the last message that had been sent by then)."""
    _trip_seconds: dict[str, float] = Factory(dict)
    """For each member, the latest round-trip time."""

    @property
    def timeout_seconds(self) -> float:
        """The minimum election timeout."""
        return self.context.settings.options.election_timeout_seconds

    def stalled(self, seconds: float) -> None:
        """Record that the process has been stalled for the last `seconds`.

        A stall of more than half an election timeout is counted, and logged at a limited rate.
        """
        now = self.context.clock()
        # A long turn also makes the timer late. Count that as one stall.
        seconds = min(seconds, now - self._stalled_at)
        self.recent_stall = max(self.recent_stall, seconds)
        self.recent_lag = max(self.recent_lag, seconds)
        if seconds > SLOW * self.timeout_seconds and self.serving.is_on:
            self._report("stall", self.stalls, seconds, now, self._is_own_delay_critical())
            self._begin_anew(now)

    def call_stalled(self, seconds: float, is_replicated: bool) -> None:
        """Count a slow state machine call that has just ended as a stall, without logging it."""
        self.recent_stall = max(self.recent_stall, seconds)
        if is_replicated:
            self.recent_lag = max(self.recent_lag, seconds)
        self.stalls.add(seconds)
        self._begin_anew(self.context.clock())

    def _begin_anew(self, now: float) -> None:
        # Any delay during the stall was caused by this process, not by its disk or a peer.
        self._stalled_at, self._awaited = now, (0, now)
        self._asked.clear()
        self._connected.clear()

    def check(self, turn_seconds: float = 0.0) -> None:
        """Count and log slow saves, and on a leader also silent members and slow round trips.

        `turn_seconds` is the duration of the turn that is ending. A long one counts as a stall.
        """
        now, timeout = self.context.clock(), self.context.settings.options.election_timeout_seconds
        self.due, slow = now + timeout / BEATS, SLOW * timeout
        if turn_seconds > slow:
            self.stalled(turn_seconds)
        if self.unsaved and (waited := self.save_seconds(now)) > slow:
            self._report("save", self.saves, waited, now, self._is_own_delay_critical())
        if self._leader is None and not isinstance(self.context.server.state, Leader):
            return
        if self._all_answer():
            return
        silences, trips = dict(self._silent(now)), dict(self._answered(now))
        self._trip_seconds |= trips
        needed = self._majority_seconds(silences)
        for kind, matter, found in (
            ("silence", self.silences, silences),
            ("trip", self.trips, trips),
        ):
            for peer, seconds in found.items():
                if seconds > slow:
                    self._report(kind, matter, seconds, now, seconds == needed, peer)

    def _majority_seconds(self, silences: dict[str, float]) -> float:
        """Return the delay of the slowest member in the leader's fastest majority.

        `silences` has the members that are connected. Without a majority of them, the result is
        infinite, and no timeout would help.
        """
        delays = {id: max(it, self._trip_seconds.get(id, 0.0)) for id, it in silences.items()}
        delays[self.context.id] = 0.0
        return -self.context.server.configuration.agreed(lambda id: -delays.get(id, math.inf))

    def _is_own_delay_critical(self) -> bool:
        """Return whether this node leads other voters, or takes part in an election among them.

        If too many followers are slow, their leader reports that.
        """
        context, server = self.context, self.context.server
        configuration = server.configuration
        if not server.is_voter or configuration.majority([context.id]):
            return False
        # A leader may learn of its successor before it notices its own stall.
        if isinstance(server.state, Leader) or self._leader is not None:
            return True
        near = filter(context.network.is_connected, configuration.ids)
        return server.leader_id is None and configuration.majority([context.id, *near])

    def _all_answer(self) -> bool:
        """Return whether every member has recently answered all but the latest messages."""
        leader, server = self._leader, self.context.server
        if leader is None or leader is not server.state:
            return False
        since = self.context.clock() - SLOW * server.options.election_timeout_seconds
        for progress in leader.progress.values():
            missing = leader.sequence - progress.acked_sequence
            if progress.heard_at < since or missing >= 2 * len(leader.progress):
                return False
        self._asked.clear()
        self._trip_seconds.clear()
        return True

    def save_seconds(self, now: float) -> float:
        """Return the seconds since a call of this method first saw the oldest save in flight.

        The result is 0 if no save is in flight.
        """
        oldest = self.unsaved[0][0] if self.unsaved else 0
        if oldest != self._awaited[0]:
            self._awaited = (oldest, now)
        return now - self._awaited[1] if oldest else 0.0

    def _silent(self, now: float) -> Iterator[tuple[str, float]]:
        """Yield each connected member with the time for which its answer has been overdue.

        Time during which a member was disconnected does not count.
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
        """Yield each member that has answered since its last sample, with the round-trip time.

        The message left with the heartbeat after the sample, and its answer is seen only at the
        next check, so those intervals are subtracted.
        """
        leader = self.context.server.state
        if leader is not self._leader:
            self._leader = leader if isinstance(leader, Leader) else None
            self._asked.clear()
            self._trip_seconds.clear()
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

    def _report(
        self,
        kind: str,
        matter: Slowness,
        seconds: float,
        now: float,
        is_critical: bool,
        peer: str = "",
    ) -> None:
        if matter.took(seconds, now, is_critical):
            _log.warn(
                "{id}: {what}; the election timeout is {timeout:g} s, and the cluster may lose "
                "its leader. If this happens again, find the cause, or raise "
                "timings.election_timeout to {better:g} on all nodes."
                if is_critical
                else "{id}: {what}. If this happens again, find the cause.",
                id=self.context.id,
                what=REMEDIES[kind].format(seconds=seconds, peer=peer),
                timeout=self.timeout_seconds,
                better=better_timeout(seconds),
                matter=kind,
            )


def better_timeout(seconds: float) -> float:
    """Return an election timeout that would tolerate a delay of `seconds`."""
    return round(4 * seconds + 0.05, 1)
