"""Damage in the files of an on-disk state machine, which must not spread to other nodes.

These interfaces are private: only built-in state machines provide them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define
from zope.interface import Interface

from raft.errors import Diverged

REPAIR: Final = (
    "check the disk, set repair = true under [node], and restart the node, which then builds the "
    'database again from its snapshot and log (see "Troubleshooting" in the manual)'
)


class IDamageCheck(Interface):
    """One check of a state machine's files, as they are when it is created."""

    def run() -> None:
        """Read the files, and release them. It is called at most once, in another thread.

        Raises:
            Exception: the files are damaged, or the check has failed or was cancelled.
        """

    def cancel() -> None:
        """End the check promptly, even if it has not begun. This does not block."""


class IRepairableStateMachine(Interface):
    """An on-disk state machine that recognises damage in its own files."""

    def _damage_in(error: BaseException) -> str:
        """Return the damage that has caused `error`, or "" if it has another cause."""

    def _damage_check() -> IDamageCheck | None:
        """Return a check of the committed state to run or cancel, or None if its files are gone."""

    def _mark_damaged(error: BaseException) -> None:
        """Make `open` fail with the damage in `error`, also after a restart; may raise OSError."""

    def _move_damaged_files() -> str:
        """Move marked files away, so that `open` begins empty; return their directory, or ""."""


class StateDamaged(Diverged):
    """The state on this node's disk is damaged; the node reports that, but stops serving.

    Clients of all releases get it as `Diverged`, and so turn to the other nodes.
    """

    _template = "{}"

    def __init__(self, index: int, damage: str) -> None:
        """Record the last applied entry, and what is damaged."""
        super().__init__(index, False, f"{damage}; {REPAIR}")


@define(eq=False)
class DamageAlarm:
    """Examines the errors that do not stop a node by themselves, such as those of queries.

    Attributes:
        machine: the state machine if it recognises damage, or else None.
        stop: stops the node because of an error. The node sets it.
    """

    machine: IRepairableStateMachine | None
    stop: Callable[[BaseException], object] | None = None

    def damage_in(self, error: BaseException | None) -> str:
        """Return the damage that has caused `error`, or ""."""
        return "" if self.machine is None or error is None else self.machine._damage_in(error)

    def stops_at(self, error: BaseException | None) -> bool:
        """Stop the node if damage has caused `error`, and return whether it has [RULES V7]."""
        if self.stop is None or error is None or not self.damage_in(error):
            return False
        self.stop(error)
        return True
