"""A brief wait for a save: if it ends soon, the waiting thread learns that in the same turn.

The writer thread reports a save through the reactor: a pipe is written, the reactor wakes, reads
it, and takes another turn. On a quick disk that takes as long as the save itself. If nothing else
is under way, the reactor's thread can as well wait. A disk that hangs holds it up for
`MOST_SECONDS`, and is waited for again only after `QUICK_SAVES` quick saves in a row.

    WAITING -- the writer is done --> DONE   the waiting thread reports the save, in its turn
       |
       +------ time has run out ---> LEFT    the writer reports it, through the reactor

Both go under a lock, so a save is reported exactly once, by the thread that comes first.
"""

from __future__ import annotations

from collections import deque
from enum import Enum, auto
from threading import Lock
from typing import Final

from attrs import define, field

MOST_SECONDS: Final = 0.002
"""The longest wait for a save: an election timeout is a hundred times as long."""
QUICK_SECONDS: Final = 0.0015
"""The longest save that counts as quick."""
QUICK_SAVES: Final = 8
"""The number of quick saves in a row after which the next wait is allowed."""


class Wait(Enum):
    """The state of a wait."""

    WAITING = auto()
    DONE = auto()
    LEFT = auto()


def _silent_bell() -> Lock:
    bell = Lock()
    bell.acquire()
    return bell


@define(eq=False)
class BriefWait:
    """The wait of one thread, the reactor's, for another one, the writer.

    `begin`, hand the save over, `end`: that is the reactor's thread. The writer calls `is_taken`
    when it is done. Invariant: the bell is free only between DONE and the return of `end`.

    Attributes:
        most_seconds: the longest wait for a save.
        quick_saves: the number of quick saves in a row that allow another wait.
    """

    most_seconds: float = MOST_SECONDS
    quick_saves: int = QUICK_SAVES
    durations: deque[float] = field(factory=lambda: deque(maxlen=1 << 15))
    """The seconds of each recent save, for metrics."""
    _state: Wait = Wait.LEFT
    _ticket: int = 0
    _owed_saves: int = 0
    """The number of quick saves that are missing for another wait."""
    _lock: Lock = field(factory=Lock)
    _bell: Lock = field(factory=_silent_bell)

    def begin(self, ticket: int) -> bool:
        """Prepare to wait for `ticket`, the only save under way; return False if there is no wait.

        Call it before the writer can know of the save, and `end` when it does.
        """
        if self._owed_saves:
            return False
        self._ticket, self._state = ticket, Wait.WAITING
        return True

    def end(self) -> bool:
        """Wait; return whether the save is durable: then nothing else reports it."""
        if not self.pause(self.most_seconds):
            with self._lock:
                if self._state is Wait.WAITING:
                    self._state = Wait.LEFT
                    self._owed_saves = self.quick_saves
                    return False
            # The writer came between the end of the pause and the lock.
            self._bell.acquire()
        self._state = Wait.LEFT
        return True

    def pause(self, seconds: float) -> bool:
        """Let the writer write, for `seconds` at most; return whether the bell has rung."""
        return self._bell.acquire(timeout=seconds)

    def is_taken(self, ticket: int, took_seconds: float) -> bool:
        """Tell the writer, which is done with `ticket`, whether a waiting thread reports it."""
        self.durations.append(took_seconds)
        with self._lock:
            if took_seconds > QUICK_SECONDS:
                self._owed_saves = self.quick_saves
            elif self._owed_saves:
                self._owed_saves -= 1
            if self._state is not Wait.WAITING or ticket != self._ticket:
                return False
            self._state = Wait.DONE
            self._bell.release()
        return True
