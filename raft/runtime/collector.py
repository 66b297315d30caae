"""Keeps the garbage collector from blocking a long call into a state machine."""

from __future__ import annotations

import gc
from collections.abc import Callable
from typing import Final, Self, TypeVar

T = TypeVar("T")

_NEVER: Final = 1 << 30
"""A threshold that the garbage collector does not reach."""


def without_full_collections(work: Callable[[], T]) -> T:
    """Call `work` while the garbage collector examines only young objects.

    That frees most cyclic garbage. A full collection of millions of rows would hold the GIL for too
    long. A `contextmanager` could not pass on an exception that is a frozen dataclass.
    """
    with FullCollectionPause():
        return work()


class FullCollectionPause:
    """Within its block, the garbage collector examines only young objects.

    Of several blocks at once, the first to begin ends the pause, so it cannot last for ever.
    """

    _before: tuple[int, int, int] | None = None

    def __enter__(self) -> Self:
        self.renew()
        return self

    def renew(self) -> None:
        """Begin the pause again if another thread has ended it."""
        if (before := gc.get_threshold())[2] != _NEVER:
            self._before = before
            gc.set_threshold(before[0], before[1], _NEVER)

    def __exit__(self, *_: object) -> None:
        if self._before is not None:
            gc.set_threshold(*self._before)
