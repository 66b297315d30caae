"""The leader's own commands, for a machine in which things fall due (`ITimedStateMachine`)."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from typing import Final

from attrs import define

from raft.core.replication import quorum_contact
from raft.core.roles import Leader
from raft.errors import RaftError
from raft.interfaces import ITimedStateMachine
from raft.internal_interfaces import ITimerMachine
from raft.node.context import NodeContext
from raft.node.requests.answers import Outcome
from raft.node.requests.batches import Batch
from raft.node.turn.due_timers import DueTimers
from raft.node.turn.turn import Turn
from raft.replica.skips import verb_of

PATIENCE_SECONDS: Final = 1.0
"""How long the leader serves clients before a tick that follows an election, a stall or a failure.

Clients could not reach the log before it. They come first, so that an election or a slow call
costs no lease. The free time between several stalls adds up.
"""

SETTLE_SHARE: Final = 0.25
"""The part of a stall's length that passes before a tick in any case, up to `PATIENCE_SECONDS`."""

LONGEST_DELAY_SECONDS: Final = 30.0
"""If stalls follow each other without a break, the machine gets one tick in this time."""


@define(eq=False)
class Ticks:
    """Appends the ticks that the machine wants, one at a time.

    Attributes:
        date: returns the wall clock, in seconds since 1970.
        withheld: returns the verbs of commands that members have skipped.
        timers: the part for the timers of a class, if the machine has them.
        is_paused: whether the machine's last tick was like such a command, and was left out.
    """

    context: NodeContext
    turn: Turn
    machine: ITimedStateMachine
    date: Callable[[], float]
    withheld: Callable[[], Collection[str]]
    timers: DueTimers | None = None
    is_paused: bool = False
    _term: int = 0
    _looked_at: float = -math.inf
    _not_before: float = 0.0
    _delayed_seconds: float = 0.0
    _is_under_way: bool = False
    _kept: bytes | None = None
    """A tick that the machine was slow to make. It waits for the clients that it has stalled."""

    @classmethod
    def of(cls, turn: Turn, date: Callable[[], float]) -> Ticks | None:
        """Return the part of a node whose machine wants ticks, or None."""
        machine, skips = turn.context.replica.machine, turn.context.replica.skips
        if not ITimedStateMachine.providedBy(machine):
            return None
        found = ITimerMachine(machine, None)
        timers = None if found is None else DueTimers(turn, found)
        timed = ITimedStateMachine(machine)
        return cls(turn.context, turn, timed, date, lambda: skips.withheld, timers)

    def follow(self) -> None:
        """Append a tick if it is time. Call it after each apply and each heartbeat."""
        context = self.context
        server, leader = context.server, context.server.state
        if not isinstance(leader, Leader) or context.replica.is_restoring:
            return
        now = context.clock()
        is_new, has_stalled = server.current_term != self._term, self._has_stalled(leader, now)
        if is_new:
            self._delayed_seconds, self._kept = 0.0, None
        elif self._looked_at < self._not_before:
            # One or two stalls never reach the limit, however long they are.
            self._delayed_seconds += min(now - self._looked_at, LONGEST_DELAY_SECONDS / 3)
        if is_new or (has_stalled and self._looked_at >= self._not_before):
            self._not_before = now + PATIENCE_SECONDS
        elif has_stalled:
            # A busy quorum holds writes up while this node takes its turns.
            stalled = max(now - self._looked_at, now - quorum_contact(server, leader))
            settled = now + min(SETTLE_SHARE * stalled, PATIENCE_SECONDS)
            self._not_before = max(self._not_before + now - self._looked_at, settled)
        self._term, self._looked_at = server.current_term, now
        is_due = now >= self._not_before or self._delayed_seconds >= LONGEST_DELAY_SECONDS
        if context.replica.last_applied_term != self._term:
            return
        if is_due and not self._is_under_way:
            self._delayed_seconds = 0.0
            self._ask(now)
        if self.timers is not None:
            self.timers.follow()

    def _has_stalled(self, leader: Leader, now: float) -> bool:
        """Tell whether writes were held up since the last look, here or by a busy quorum."""
        server = self.context.server
        timeout = server.options.election_timeout_seconds
        if now - self._looked_at > timeout + server.options.heartbeat_seconds:
            return True
        if leader.grace_until > self._looked_at:
            return True
        # A keepalive never takes the fast path.
        return not self.turn.took_fast_path and now - quorum_contact(server, leader) > timeout

    def _ask(self, now: float) -> None:
        context = self.context
        payload, self._kept = self._kept or self._new_tick(), None
        if payload is None:
            return
        withheld = self.withheld()
        self.is_paused = bool(withheld) and verb_of(payload) in withheld
        if self.is_paused:
            self._not_before = now + PATIENCE_SECONDS
            return
        timeout = context.server.options.election_timeout_seconds
        if context.clock() - now > timeout / 2:
            self._kept = payload
            return
        self._is_under_way = True
        # An entry gets its time when it is appended. The deadline drops a tick that a stall has
        # kept from the log.
        self.turn.pending.write(Batch([payload], now + timeout, self._answered))

    def _new_tick(self) -> bytes | None:
        context, machine, date = self.context, self.machine, self.date()
        time = self.turn.log.encoding.now_us() / 1_000_000
        try:
            if not context.calls.poll("wants_tick", machine.wants_tick, time, date):
                return None
            return context.replica.codec.encode(context.calls.run("tick", machine.tick, date))
        except Exception as error:
            context.complaints.warn("The state machine made no tick: {error!r}", error=error)
            self._not_before = context.clock() + PATIENCE_SECONDS
            return None

    def _answered(self, result: list[Outcome] | RaftError) -> None:
        self._is_under_way = False
        if isinstance(result, RaftError) or result[0][0]:
            self._not_before = self.context.clock() + PATIENCE_SECONDS
