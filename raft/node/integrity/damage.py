"""Searches the files of an on-disk state machine for corruption, and repairs them at a start.

The state can be computed from the node's snapshot and log, which have checksums of their own. So a
repair moves the damaged files away and rebuilds the state, without the other nodes [RULES V7].
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from attrs import define
from twisted.internet.defer import Deferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from raft.errors import RaftError, StateMachineFailed
from raft.node.context import NodeContext
from raft.replica import Replica
from raft.replica.damage import REPAIR, IDamageCheck, IRepairableStateMachine, StateDamaged
from raft.storage.files import failure

_log = Logger()

PERIOD_SECONDS: Final = 3600.0


def open_state(replica: Replica, may_repair: bool) -> None:
    """Open the replica. With `may_repair`, a state that is known to be damaged is moved away.

    Raises:
        StateMachineFailed: the state is damaged, or cannot be opened.
    """
    if may_repair:
        _move_damaged_files(replica)
    try:
        replica.open()
    except RaftError as error:
        if record_damage(replica, error) is None:
            raise
        if not may_repair:
            raise StateMachineFailed(f"{replica.damage.damage_in(error)}; {REPAIR}") from error
        replica.close()
        _move_damaged_files(replica)
        replica.open()


def _move_damaged_files(replica: Replica) -> None:
    machine = replica.damage.machine
    try:
        target = "" if machine is None else machine._move_damaged_files()
    except OSError as error:
        raise failure(str(error.filename), error, "moving a damaged database away") from error
    if target:
        _log.warn(
            "The damaged database was moved to {target}, and is built again from this node's "
            "snapshot and log. Remove that directory and the setting repair when it is done",
            target=target,
        )


def record_damage(replica: Replica, error: BaseException) -> StateDamaged | None:
    """If damage has caused `error`, mark the state on disk, and return the node's failure."""
    machine = replica.damage.machine
    if machine is None or not (damage := machine._damage_in(error)):
        return None
    # Without the mark, the check after the next start finds the damage again.
    with suppress(OSError):
        machine._mark_damaged(error)
    damaged = StateDamaged(replica.last_applied, damage)
    damaged.__cause__ = error
    return damaged


@define(eq=False)
class DamageSearch:
    """Scans the state's files in a thread: at a start, after a snapshot or restore, and hourly."""

    context: NodeContext
    machine: IRepairableStateMachine
    in_thread: Callable[..., Deferred[object]]
    _running: IDamageCheck | None = None
    _due: float = -math.inf
    _origin: tuple[int, int] = (0, 0)
    """The last snapshot and the last backup that had replaced the state when a check began."""

    def check(self, now: float) -> None:
        """Begin a check if one is due. Call this once per second."""
        replica = self.context.replica
        origin = replica.copied_index, replica.revived_index
        if self._running is not None or (now < self._due and origin == self._origin):
            return
        self._due, self._origin = now + PERIOD_SECONDS, origin
        try:
            self._running = self.context.calls.run("query", self.machine._damage_check)
        except Exception:
            self._ended(Failure())
        if self._running is not None:
            self.in_thread(self._running.run).addBoth(self._ended)

    def _ended(self, result: object) -> None:
        self._running = None
        if not isinstance(result, Failure) or not self.context.turns.is_open:
            return
        if not self.context.replica.damage.stops_at(result.value):
            _log.warn("The database could not be checked for damage: {error}", error=result.value)

    def stop(self) -> None:
        """Cancel the check that is running."""
        if self._running is not None:
            self._running.cancel()
