"""Decides which inner commands get the copies from which their changes in place can be undone.

Copying a large row or argument for each inner command of a loop would be quadratic, and few inner
commands raise. So once the copies have become too many, the further inner commands get none. If one
of those raises, the run ends, and the command runs again with copies for it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from raft.objects.durable.values.in_place import Images

FREE_ITEMS: Final = 2000
ITEMS_PER_COMMAND: Final = 32
LARGE_COPIES: Final = 4
"""A run may copy that many items, so many more for each inner command, and its largest value so
many times."""


class MissedUndo(BaseException):
    """Ends a run in which an inner command could not be undone."""


class Copying:
    """The copies of one command's runs. Its inner commands are numbered from 1 in each run.

    Attributes:
        is_exact: whether all inner commands get copies.
        missed: the inner commands of this run that have raised, and had no copies.
    """

    def __init__(self, *, is_exact: bool = False, wanted: Iterable[int] = ()) -> None:
        self.is_exact = is_exact
        self.missed: set[int] = set()
        self._wanted = frozenset(wanted)
        self._items = self._largest = 0
        self._is_over = False

    def images_for(self, number: int) -> Images | None:
        """Return the place for the copies of an inner command that begins, or None."""
        if number == 1:
            self._items, self._largest, self._is_over = 0, 0, False
        elif not self._is_over:
            most = FREE_ITEMS + ITEMS_PER_COMMAND * number + LARGE_COPIES * self._largest
            self._is_over = self._items > most
        return Images() if not self._is_over or self.is_exact or number in self._wanted else None

    def take(self, images: Images, values: Iterable[Any]) -> None:
        """Copy `values` into `images`."""
        self._items += (count := images.take(values))
        self._largest = max(self._largest, count)

    def for_next_run(self) -> Copying:
        """Return the rules for the run after this one, which did not count."""
        # A further run for each inner command that raises would cost more than all copies.
        is_exact = self.is_exact or bool(self.missed and self._wanted)
        return Copying(is_exact=is_exact, wanted=self._wanted | self.missed)
