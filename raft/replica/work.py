"""Work for one entry that spans reactor turns: decoding a wide command, or restoring a backup."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from attrs import define

from raft.codec.scanning import Steps


@define(eq=False)
class Work:
    """The steps that must run before the next entry is applied, and their result.

    Attributes:
        deadline: the time at which `advance` pauses.
    """

    clock: Callable[[], float]
    deadline: float = 0.0
    _index: int = 0
    _steps: Steps[Any] | None = None
    _result: Any = None
    _error: BaseException | None = None

    def advance(self, index: int, begin: Callable[[], Steps[Any]]) -> bool:
        """Run the steps for entry `index` until the deadline; return whether all are done.

        `begin` creates the steps if they have not been started. At least one step is run.

        Steps that raise also count as done; `result` then raises that exception.
        """
        if self._steps is None or index != self._index:
            # An entry can be skipped while the work for it is paused.
            self._index, self._steps = index, begin()
        steps = self._steps
        try:
            next(steps)
            while self.clock() < self.deadline:
                next(steps)
            return False
        except StopIteration as stop:
            self._result = stop.value
        except BaseException as error:
            self._error = error
        self._steps = None
        return True

    def result(self) -> Any:
        """Return what the steps returned, or raise what they raised."""
        if self._error is not None:
            raise self._error
        return self._result

    def drop(self) -> None:
        """Discard the result, or abandon the unfinished steps."""
        if self._steps is not None:
            self._steps.close()
        self._steps = self._result = self._error = None
