"""Skips the simulated time in which nothing is due in the cluster of a `Durable` class.

Heartbeats and renewals never end, so they cannot all be simulated. A skip moves the cluster's time
and the date to the next timer, job, expiry or delayed call of the test. The hosts' monotonic clocks
stand still, so no node and no client sees a timeout. The leases of live clients are renewed.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Collection, Iterator
from types import FrameType
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.base import DelayedCall

from raft.coordination.access import Access
from raft.coordination.leases import Lease
from raft.coordination.machine.state import Due
from raft.coordination.machine.wall_clock import STEP_SECONDS as TRUSTED_SECONDS
from raft.node.service import RaftService
from raft.testing.cluster.hosts import SimulatedHost, SimulatedNetwork

QUIET_SECONDS: Final = 0.03
"""Time is skipped after so long without a new entry."""
LEADERLESS_SECONDS: Final = 5.0
"""The same without a leader, when only the date moves."""
SHORTEST_SECONDS: Final = 1.0
LONG_CALL_SECONDS: Final = 120.0
"""A longer delay that a lock or a queue sets is a timeout which the test has given."""
RENEWED_LEASES: Final = 1000


@define(eq=False)
class IdleTime:
    """Advances the time of one cluster.

    Attributes:
        leader: returns the node that leads and reaches a majority, or None.
        skipped_seconds: all time that was skipped.
    """

    network: SimulatedNetwork
    leader: Callable[[], RaftService | None]
    skipped_seconds: float = 0.0
    _calls: dict[DelayedCall, tuple[SimulatedHost, Lease | None]] = Factory(dict)
    """The delayed calls of the test, and those that renew a lease."""
    _holders: dict[Lease, SimulatedHost] = Factory(dict)

    def note(self, host: SimulatedHost, call: DelayedCall, delay: float) -> None:
        """Remember a new delayed call, unless it is one of txraft's periodic ones."""
        if delay < QUIET_SECONDS:
            return
        frame: FrameType = sys._getframe(2)
        while frame.f_back and frame.f_globals.get("__name__", "").startswith("twisted."):
            frame = frame.f_back
        is_sleep = frame.f_code is Access.sleep.__code__
        owner = frame.f_back.f_locals.get("self") if is_sleep and frame.f_back else None
        module = frame.f_globals.get("__name__", "")
        is_timeout = delay > LONG_CALL_SECONDS and module.startswith("raft.coordination.")
        # A `LoopingCall` plans its next call from within Twisted.
        is_repeated = frame.f_code is SimulatedNetwork._run.__code__ and (
            frame.f_locals["call"] in self._calls
        )
        if isinstance(owner, Lease):
            self._calls[call], self._holders[owner] = (host, owner), host
        elif is_timeout or is_repeated or not module.startswith("raft."):
            self._calls[call] = host, None

    def advancing(self, seconds: float) -> Iterator[None]:
        """Let `seconds` pass, in short steps."""
        network, seen, quiet_since = self.network, None, self.network.now
        end = network.now + self.skipped_seconds + seconds
        while (left := end - network.now - self.skipped_seconds) > 1e-6:
            network.run(min(left, QUIET_SECONDS), lambda: False)
            yield
            with network.mutex:
                leader = self.leader()
                progress = leader and (
                    leader.context.server.log.last_index,
                    leader.replica.last_applied,
                )
                if progress != seen or (progress and progress[0] != progress[1]):
                    seen, quiet_since = progress, network.now
                elif leader or network.now - quiet_since > LEADERLESS_SECONDS:
                    # What is due at the very end must be done by then.
                    self._skip(leader, end - network.now - self.skipped_seconds - SHORTEST_SECONDS)

    def _skip(self, leader: RaftService | None, most_seconds: float) -> None:
        self._calls = {
            call: it for call, it in self._calls.items() if call.active() and it[0].is_alive
        }
        own = {call: host for call, (host, lease) in self._calls.items() if lease is None}
        live = {
            lease.id
            for host, lease in self._calls.values()
            if lease and not (lease.is_lost or host.is_paused or host.is_cut_off)
        }
        holders = self._holders.items()
        self._holders = {it: host for it, host in holders if host.is_alive and it.seconds_left > 0}
        # Their clocks stand still in a skip, so they would trust a lease that has ended.
        if any(host.is_paused or host.is_cut_off for host in self._holders.values()):
            return
        gaps = [most_seconds, *(call.getTime() - self.network.now for call in own)]
        if (seconds := min(*gaps, _idle_seconds(leader, live))) < SHORTEST_SECONDS:
            return
        self.skipped_seconds += seconds
        for call, host in own.items():
            call.time -= seconds
            self.network.plan(host, call)
        if leader is not None:
            encoding, ids = leader.turn.log.encoding, sorted(live)
            encoding.advance_to(encoding.now_us() + round(seconds * 1_000_000))
            leader.context.turns.request_checks()
            for at in range(0, len(ids), RENEWED_LEASES):
                leader.write(["renew", ids[at : at + RENEWED_LEASES]]).addErrback(lambda _: None)


def _idle_seconds(leader: RaftService | None, live: Collection[int]) -> float:
    """Return the time until something is due in the state, other than one of the `live` leases."""
    if leader is None:
        return math.inf
    machine: Any = leader.replica.machine
    runner = machine.commands
    if not runner.awaits_migration and runner.schedules.differ(leader.turn.log.encoding.date()):
        return 0.0
    if not machine.active_schema:
        # A cluster that has never had a command has nothing that could be due.
        return 0.0 if machine.active_schema else math.inf
    encoding, state = leader.turn.log.encoding, machine.coordination._state
    claim = machine.served.hidden._raft_claim
    if claim.running or claim.suspects or not state.head.is_ready:
        return 0.0
    expiries = (
        each.at
        for each in state.agenda.since(Due(0.0, "", 0))
        if each.kind != "lease" or each.key not in live or state.leases[each.key].is_revoked
    )
    times, dates = [machine.timers.first_due, next(expiries, None)], [machine.timers.first_date]
    if state.calendar:
        # The timers of coordination distrust a date that is far ahead of the last one.
        dates += [state.calendar.first[0], state.head.date + TRUSTED_SECONDS]
    time, date = encoding.now_us() / 1_000_000, encoding.date()
    gaps = [at - now for now, ats in ((time, times), (date, dates)) for at in ats if at is not None]
    return float(min(gaps, default=math.inf))
