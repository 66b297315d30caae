"""The clock of nodes and clients: it also counts the seconds in which the computer slept.

Leases, elections, time-outs and the cluster's time count by it. No wall clock moves it. On Linux,
`time.monotonic` stands still while the computer is suspended (CLOCK_MONOTONIC in clock_gettime(2)):
a leader that wakes up would take a lease for valid that others saw end. CLOCK_BOOTTIME goes on. On
macOS CLOCK_MONOTONIC_RAW does, and `time.monotonic` does not (clock_gettime(3) there).
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from functools import partial
from typing import Final

_NAMES: Final = {"linux": "CLOCK_BOOTTIME", "darwin": "CLOCK_MONOTONIC_RAW"}
_CLOCK: Final[int | None] = getattr(time, _NAMES.get(sys.platform, ""), None)

elapsed_seconds: Callable[[], float] = (
    time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)
"""Returns the seconds since a fixed but unknown moment. A write reads it some twenty times."""
