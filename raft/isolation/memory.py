"""Notices a call that is about to fill the memory, before the kernel kills its process.

This module enforces these rules:

A5  A call during which the process has grown is interrupted if the process would reach 95 % of its
    memory limit within two more samples. That applies even while its caller waits.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define, frozen

USABLE_SHARE: Final = 0.95
SUSPECT_SHARE: Final = 0.02
"""A call is not blamed until the process has grown by this share of the limit."""


@frozen
class MemoryGauge:
    """Measures the process, and what the other processes of the host have left for it."""

    limit_bytes: int
    resident_bytes: Callable[[], int]
    available_bytes: Callable[[], float]


@define(eq=False)
class Growth:
    """The samples of one call."""

    gauge: MemoryGauge
    _first_bytes: int = 0
    _last_bytes: int = 0
    _step_bytes: int = 0

    def is_fatal(self) -> bool:
        """Take a sample, and return whether the call must end [RULES A5]."""
        gauge = self.gauge
        resident = gauge.resident_bytes()
        step = resident - (self._last_bytes or resident)
        # One large allocation is no trend.
        expected = 2 * max(0, min(step, self._step_bytes))
        self._first_bytes = self._first_bytes or resident
        self._last_bytes = resident
        self._step_bytes = step
        if step <= 0 or resident - self._first_bytes < SUSPECT_SHARE * gauge.limit_bytes:
            return False
        limit = min(gauge.limit_bytes, resident + gauge.available_bytes())
        return resident + expected > USABLE_SHARE * limit
