"""The monotonic clock of nodes and clients, which keeps counting while the host is suspended.

Leases, elections, timeouts and the cluster's time use it, and changes of the wall clock do not
affect it. On Linux, `time.monotonic` stops while the host is suspended (CLOCK_MONOTONIC in
clock_gettime(2)), so a leader that wakes up would trust a lease that others have seen expire.
CLOCK_BOOTTIME keeps counting. On macOS, CLOCK_MONOTONIC_RAW does and `time.monotonic` does not (see
its clock_gettime(3)).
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
"""Returns the seconds since an arbitrary fixed moment. Each write calls it about twenty times."""
