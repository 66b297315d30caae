"""Halts a rolling deploy at its first node if the migration of a `Durable` class would fail.

This module enforces these rules:

A14  A node whose peers all run the former version tries its migration on a copy of its state, and
    tries again after a failure. With automatic upgrades, so does each node with the new code while
    a peer runs the former version, and it is not ready until that has succeeded on one of them. No
    node begins once all have the new code, because a fatal migration would then kill them all.
    Nor does one whose process has ended in two dry runs, or in one if a peer has the new code,
    until it is stopped in order or gets other code.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import filterfalse
from typing import Final

from attrs import define
from twisted.logger import Logger

from raft.internal_interfaces import SwitchFailed
from raft.node.context import NodeContext
from raft.node.reports import NodeReport, Reports
from raft.node.upgrades.policy import UpgradePolicy
from raft.objects.interfaces import ChangedField, ILeadingMachine, Migrated
from raft.objects.isolation.crashes import FatalDryRuns
from raft.objects.node.migration_task import MigrationLimits, MigrationTask
from raft.objects.node.notices import Notices

_log = Logger()

RETRY_SECONDS: Final = 5.0
PAUSE_FACTOR: Final = 3
"""The pause after a failure is this many times the length of the run, plus `RETRY_SECONDS`."""


@define(eq=False)
class DryRun:
    """Runs the due migrations, and drops their writes.

    Attributes:
        is_current: returns whether the node has caught up with the cluster.
        lack_of_space: returns why it could not save the backup before the migration, or "".
        error: why the last dry run has failed, while one is needed.
    """

    context: NodeContext
    machine: ILeadingMachine
    upgrades: UpgradePolicy
    reports: Reports
    limits: MigrationLimits
    date: Callable[[], float]
    is_current: Callable[[], bool]
    fatal: FatalDryRuns
    lack_of_space: Callable[[], str]
    error: str = ""
    _shrinking: str = ""
    _changed_fields: Sequence[ChangedField] = ()
    _seconds: float | None = None
    _task: MigrationTask | None = None
    _began_at: float = 0.0
    _not_before: float = -math.inf
    _revived_index: int = 0

    @property
    def is_needed(self) -> bool:
        """Whether a deploy has begun, and its migration has not passed yet [RULES A14]."""
        upgrades = self.upgrades
        has_passed = self._seconds is not None
        if has_passed or not upgrades.has_new_schema:
            return False
        is_former = list(map(upgrades.runs_active_schema, upgrades.handshakes()))
        has_begun = self._task is not None or bool(self.error)
        if upgrades.is_set_to_manual:
            # The node is ready, so the deploy may go on before there is a result.
            # So only its first node does a dry run, and none once the real migration was attempted.
            is_first = bool(is_former) and all(is_former)
            return (is_first or has_begun) and not self.machine.migration_attempts()
        # Another node with this code proves nothing by itself: a deleted pod comes back with it.
        if any(it and it.condition.rehearsal_seconds is not None for it in self._upgraded_peers()):
            return False
        # While a peer has the old code, a rollback is still possible. A dry run that has begun
        # goes on if that peer is merely restarting, or its failure would be forgotten.
        return any(is_former) or (has_begun and upgrades.state == "rolling")

    def _upgraded_peers(self) -> list[NodeReport | None]:
        """Return the report of each connected member with this node's code, or None until then."""
        ids = filterfalse(self.upgrades.runs_other_code, self.upgrades.handshakes())
        return [self.reports.newest.get(id) for id in ids]

    @property
    def seconds(self) -> float | None:
        """The duration of a successful dry run, until the switch."""
        return self._seconds if self._seconds is None or self.upgrades.has_new_schema else None

    @property
    def warning(self) -> str:
        """The tables that will lose or duplicate rows, after a successful dry run."""
        return self._shrinking if self.upgrades.has_new_schema else ""

    @property
    def changed_fields(self) -> Sequence[ChangedField]:
        """What a successful dry run has changed, until the switch."""
        return self._changed_fields if self.upgrades.has_new_schema else ()

    def unready(self) -> str:
        """Return why the node is not ready, or ""."""
        if not self.is_needed or self.upgrades.is_set_to_manual:
            return ""
        if self.error:
            return f"its migration would fail: {self.error}; its log has the details"
        return "it is rehearsing its migration"

    def update(self) -> None:
        """Begin, conclude or cancel a dry run, at the end of a turn."""
        if (index := self.context.replica.revived_index) != self._revived_index:
            # A result for the data that a restore has replaced says nothing.
            self._revived_index, self._seconds, self._shrinking = index, None, ""
        if not self.is_needed:
            self._cancel()
        elif self._task is not None:
            self._conclude(self._task)
        elif (
            self.context.clock() >= self._not_before
            # Old rows could pass where the present ones fail.
            and self.is_current()
            # A peer's report may yet show that it has passed, which spares this node the risk.
            and all(self._upgraded_peers())
        ):
            self._begin()

    def stop(self) -> None:
        """Cancel a running dry run, and let the next process of the node try again."""
        self._cancel()
        self.fatal.clear()

    def _cancel(self) -> None:
        self.fatal.cancel()
        if self._task is not None:
            self._task.cancel()
        self._task = None
        self.error = ""

    def _begin(self) -> None:
        context = self.context
        # While this node is down, a second one that crashes may cost the majority [RULES A14].
        if self.fatal.count >= (1 if self._upgraded_peers() else 2):
            self._give_up()
            return
        self.fatal.begin()
        # A retry after a failure would repeat this line every few seconds.
        if not self.error:
            _log.info("Rehearsing the migration on a copy of the data")
        self._began_at = context.clock()
        time = context.replica.last_time_us / 1_000_000
        notices = Notices(context, math.inf)
        self._task = MigrationTask(context, self.machine, self.limits, notices, self.date, time)
        self._task.start()

    def _give_up(self) -> None:
        self._not_before = self.context.clock() + RETRY_SECONDS
        if not self.error:
            self.error = (
                "the node's process has ended during the rehearsal, which may need too much "
                "memory; the node tries again only with other code, or after an orderly restart"
            )
            _log.error("The migration is not rehearsed: {error}", error=self.error)

    def _conclude(self, task: MigrationTask) -> None:
        if task.result is None:
            return
        now = self.context.clock()
        self._task = None
        self.fatal.clear()
        # The leader would refuse such a result, so the dry run must not pass it.
        if isinstance(task.result, Migrated) and (
            excess := task.excess_of(task.result) or task.lack_of_memory(task.result, True)
        ):
            task.result = SwitchFailed(excess)
        elif isinstance(task.result, Migrated) and (lack := self.lack_of_space()):
            task.result = SwitchFailed(f"{lack}, which the backup before it needs; free space")
        task.log_result("rehearsal of the migration")
        if isinstance(task.result, SwitchFailed):
            self.error = str(task.result)
            # The data may be corrected meanwhile. The pause leaves most of the time to serving.
            self._not_before = now + RETRY_SECONDS + PAUSE_FACTOR * (now - self._began_at)
        else:
            self.error = ""
            self._seconds = round(now - self._began_at, 1)
            self._changed_fields = task.result.changed_fields
            self._shrinking = ", and ".join(
                str(it) for it in task.result.row_counts if it.is_suspect
            )
            text = "The rehearsal has succeeded in {seconds:.1f} s. Writes will wait about as long"
            _log.info(text, seconds=now - self._began_at)
