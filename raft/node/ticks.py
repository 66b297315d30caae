"""The leader's own commands, for a machine in which things fall due (`ITimedStateMachine`)."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import define

from raft.core.outputs import Role
from raft.errors import RaftError
from raft.interfaces import ITimedStateMachine
from raft.node.context import NodeContext
from raft.node.requests.answers import Outcome
from raft.node.requests.batches import Batch
from raft.node.turn.turn import Turn

PATIENCE_SECONDS: Final = 1.0
"""The time without a tick after an election, a stall or a failed tick.

Clients could not reach the log before it. They come first, so that an election costs no lease.
"""


@define(eq=False)
class Ticks:
    """Appends the ticks that the machine wants, one at a time.

    Attributes:
        date: returns the wall clock, in seconds since 1970.
    """

    context: NodeContext
    turn: Turn
    machine: ITimedStateMachine
    date: Callable[[], float]
    _term: int = 0
    _looked_at: float = -math.inf
    _not_before: float = 0.0
    _is_under_way: bool = False

    @classmethod
    def of(cls, turn: Turn, date: Callable[[], float]) -> Ticks | None:
        """Return the part of a node whose machine wants ticks, or None."""
        machine = turn.context.replica.machine
        if not ITimedStateMachine.providedBy(machine):
            return None
        return cls(turn.context, turn, ITimedStateMachine(machine), date)

    def follow(self) -> None:
        """Append a tick if it is time. Call it after each apply and each heartbeat."""
        context = self.context
        server = context.server
        if server.role is not Role.LEADER:
            return
        now, stall_seconds = context.clock(), server.options.election_timeout_seconds
        is_new = server.current_term != self._term
        has_stalled = now - self._looked_at > stall_seconds + server.options.heartbeat_seconds
        self._term, self._looked_at = server.current_term, now
        if is_new or has_stalled:
            self._not_before = now + PATIENCE_SECONDS
        is_current = context.replica.last_applied_term == self._term
        if is_current and now >= self._not_before and not self._is_under_way:
            # An entry gets its time when it is appended. The deadline drops a tick that a stall
            # has kept from the log.
            self._ask(now + stall_seconds)

    def _ask(self, deadline: float) -> None:
        context, date = self.context, self.date()
        try:
            if not self.machine.wants_tick(self.turn.log.encoding.now_us() / 1_000_000, date):
                return
            payload = context.replica.codec.encode(self.machine.tick(date))
        except Exception as error:
            context.complaints.warn("The state machine made no tick: {error!r}", error=error)
            self._not_before = context.clock() + PATIENCE_SECONDS
            return
        self._is_under_way = True
        self.turn.pending.write(Batch([payload], deadline, self._answered))

    def _answered(self, result: list[Outcome] | RaftError) -> None:
        self._is_under_way = False
        if isinstance(result, RaftError) or result[0][0]:
            self._not_before = self.context.clock() + PATIENCE_SECONDS
