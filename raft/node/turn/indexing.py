"""Builds and updates the indexes of a `Durable` class between turns, on every node.

A follower therefore has them when it is elected.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import define
from twisted.logger import Logger

from raft.internal_interfaces import IndexBuilder
from raft.node.context import NodeContext

_log = Logger()

BUILDING: Final = "it is building its indexes"
DELAY_SECONDS: Final = 0.02
"""The changes of this time are indexed together."""
BUILD_SECONDS: Final = 0.005
UPDATE_SECONDS: Final = 0.02
"""The lengths of the steps. An update must keep up with the slices in which commands run."""
QUICK_ROWS: Final = 10_000
"""Indexing so many rows takes less time than a leadership transfer would save."""


@define(eq=False)
class Indexing:
    """Schedules the steps of `builder`."""

    context: NodeContext
    builder: IndexBuilder
    _call: Any = None
    _has_served: bool = False
    _began_at: float | None = None

    def unready(self) -> str:
        """Return the `fault`. Call it only on a node that is otherwise ready.

        A node that has served stays ready after a large command or with bad rows, as all have them.
        """
        reason = self.fault(0)
        self._has_served |= not reason and self.builder.is_built
        return "" if self._has_served and reason != BUILDING else reason

    def fault(self, tolerated_rows: int = QUICK_ROWS) -> str:
        """Return why another node may serve clients better, or ""."""
        builder = self.builder
        is_quick = builder.is_warm or builder.backlog <= tolerated_rows
        return builder.fault if is_quick or (self._has_served and builder.is_built) else BUILDING

    def update(self) -> None:
        """Schedule a step if one is needed. Call this at the end of a turn."""
        if self._call is None and not self.context.replica.is_restoring and self.builder.backlog:
            is_urgent = not (self.builder.is_warm and self.builder.is_built)
            self._call = self.context.reactor.callLater(
                0 if is_urgent else DELAY_SECONDS, self._step
            )

    def stop(self) -> None:
        """Cancel the next step."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def _step(self) -> None:
        context, builder, self._call = self.context, self.builder, None
        if context.replica.is_restoring or not context.turns.is_open:
            return
        was_warm, now = builder.is_warm, context.clock()
        if not was_warm and self._began_at is None and builder.backlog > QUICK_ROWS:
            self._began_at = now
            _log.info(
                "Indexing {count} rows; calls to this node wait for it", count=builder.backlog
            )
        end = now + (UPDATE_SECONDS if self._has_served and builder.is_built else BUILD_SECONDS)
        context.calls.run("index", builder.step, lambda: context.clock() > end)
        if not was_warm and builder.is_warm:
            context.turns.review()
        if self._began_at is not None and builder.is_warm:
            _log.info("The indexes are built, after {seconds:.1f} s", seconds=now - self._began_at)
            self._began_at = None
        self.update()
