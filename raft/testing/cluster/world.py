"""A manually advanced reactor that never waits, listens or starts a thread."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure

STEP_SECONDS: Final = 0.01
"""The step by which `World.run` advances time."""


class NeverHappened(AssertionError):
    """An awaited condition did not become true in time."""


class Pool:
    """A fake thread pool that runs its work synchronously."""

    def callInThreadWithCallback(self, done: Any, call: Any, *args: Any, **named: Any) -> None:
        """Run `call` at once, and pass its result or failure to `done`."""
        try:
            result, ok = call(*args, **named), True
        except BaseException:
            result, ok = Failure(), False
        done(ok, result)


class World(Clock):
    """A reactor whose clock is advanced manually."""

    def __init__(self) -> None:
        super().__init__()
        self.pool = Pool()

    def callFromThread(self, call: Callable[..., object], *args: object, **named: object) -> None:
        """Run `call` in the next reactor turn."""
        self.callLater(0, call, *args, **named)

    def getThreadPool(self) -> Pool:
        """Return a thread pool that runs its work synchronously."""
        return self.pool

    def run(self, seconds: float = 0.0, until: Callable[[], object] | None = None) -> None:
        """Run the calls that are due, then advance time by `seconds` or until `until()` is true.

        Raises:
            NeverHappened: `until` is not true by the end.
        """
        end = self.seconds() + seconds
        self.advance(0)
        while self.seconds() < end:
            if until is not None and until():
                return
            self.advance(self.next_step(end))
        if until is not None and not until():
            raise NeverHappened(f"the awaited condition did not happen within {seconds} s")

    def next_step(self, end: float) -> float:
        """Return the size of the next step towards the time `end`, in seconds."""
        return STEP_SECONDS


class LeapingWorld(World):
    """A `World` that jumps straight from one delayed call to the next."""

    def next_step(self, end: float) -> float:
        """Return the seconds to the next delayed call, or to `end`; a microsecond at least."""
        moments = [call.getTime() for call in self.calls]
        # The minimum keeps rounding errors from stopping the clock just before a call is due.
        return float(max(min([*moments, end]) - self.seconds(), 1e-6))


class Outcome:
    """Captures the result of a Deferred. For a failure, `value` is the exception."""

    def __init__(self, deferred: Deferred[Any]) -> None:
        self.deferred = deferred
        self.values: list[Any] = []
        deferred.addCallbacks(self.values.append, lambda failure: self.values.append(failure.value))

    @property
    def fired(self) -> bool:
        """Whether the Deferred has fired."""
        return bool(self.values)

    @property
    def value(self) -> Any:
        """The result of the Deferred, which must have fired exactly once."""
        if len(self.values) != 1:
            raise NeverHappened(
                f"expected one result, but the Deferred fired {len(self.values)} times"
            )
        return self.values[0]
