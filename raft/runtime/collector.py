"""Keeps the garbage collector from blocking a long call into a state machine."""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Final, TypeVar

T = TypeVar("T")

_NEVER: Final = 1 << 30
"""A threshold that the garbage collector does not reach."""


def without_full_collections(work: Callable[[], T]) -> T:
    """Call `work` while the garbage collector examines only young objects.

    That frees most cyclic garbage. A full collection of millions of rows would hold the GIL for too
    long. This is no `contextmanager`, which cannot pass on an exception that is a frozen dataclass.
    """
    before = gc.get_threshold()
    gc.set_threshold(before[0], before[1], _NEVER)
    try:
        return work()
    finally:
        # Otherwise another node of this process is in such a call, and restores the thresholds.
        if before[2] != _NEVER:
            gc.set_threshold(*before)
