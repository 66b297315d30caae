"""Notices a call that is about to fill the memory, before the kernel kills its process.

This module enforces these rules:

A5  A call during which the process has grown is interrupted if the process would reach 95 % of its
    memory limit within two more samples. That applies even while its caller waits. Once the call
    has grown by a sixth of what is left, a node that has its own process also refuses an allocation
    that would pass the limit.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Final

from attrs import define, frozen

USABLE_SHARE: Final = 0.95
SUSPECT_SHARE: Final = 0.02
"""A call is not blamed until the process has grown by this share of the limit."""
CEILING_SHARE: Final = 0.98
"""It is above `USABLE_SHARE`, so that steady growth ends by an interrupt."""
JUMP_FACTOR: Final = 6
"""A dict or a set grows in jumps, each of which is less than this many times its size."""


@frozen
class MemoryGauge:
    """Measures the process, and what the other processes of the host have left for it.

    Attributes:
        restrict: refuses allocations beyond so much resident memory, until it gets None with the
            same first argument.
    """

    limit_bytes: int
    resident_bytes: Callable[[], int]
    available_bytes: Callable[[], float]
    restrict: Callable[[Hashable, int | None], None] = lambda _holder, _bytes: None


@define(eq=False)
class Growth:
    """The samples of one call.

    Attributes:
        ceiling_bytes: the value for `MemoryGauge.restrict`, as of the last sample.
    """

    gauge: MemoryGauge
    ceiling_bytes: int | None = None
    _first_bytes: int = 0
    _last_bytes: int = 0
    _step_bytes: int = 0

    def is_fatal(self) -> bool:
        """Take a sample, and return whether the call must end [RULES A5]."""
        gauge = self.gauge
        resident = gauge.resident_bytes()
        step = resident - (self._last_bytes or resident)
        # One large allocation is not a trend.
        expected = 2 * max(0, min(step, self._step_bytes))
        self._first_bytes = self._first_bytes or resident
        self._last_bytes = resident
        self._step_bytes = step
        self.ceiling_bytes = None
        grown = resident - self._first_bytes
        if grown < SUSPECT_SHARE * gauge.limit_bytes:
            return False
        limit = min(gauge.limit_bytes, resident + gauge.available_bytes())
        if resident + JUMP_FACTOR * grown > limit:
            self.ceiling_bytes = int(CEILING_SHARE * limit)
        return step > 0 and resident + expected > USABLE_SHARE * limit
