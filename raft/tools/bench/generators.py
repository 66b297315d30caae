"""Load generators: a closed loop and an open loop.

In a closed loop a fixed number of operations is in flight, and each answer starts the next. It
slows down with the cluster, so it can never overload it. An open loop offers a fixed rate, whether
or not earlier operations are answered. Its latencies run from the moment at which an operation was
due, so one that is issued late, because this process was busy, has waited too.

The generator runs on the host that it loads, so its cost is in every result. An operation is
therefore only a command, one Deferred, two readings of the clock, and one stored number.
"""

from __future__ import annotations

import random
import time
from array import array
from collections.abc import Callable, Mapping, Sequence
from itertools import accumulate, cycle
from typing import Any

from attrs import frozen
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.errors import InvariantViolated, Overloaded, RaftError

KEYS = 10_000
KEY_BYTES = 16
PREPARED = 1 << 14
"""The number of keys that are drawn before a run, and then used cyclically."""

STATE_BYTES = 64 << 20
"""The limit on the state's size. With large values, fewer keys are used to stay within it."""

READ_SHARE = 0.9
ZIPF = 0.99
PAUSE_SECONDS = 0.01
"""The backoff of a slot after a failure, so that a dead leader is not retried in a tight loop."""

MOST_LATENCIES = 20_000_000

NO_NAMES: Mapping[str, Any] = {}

Issue = Callable[[int, int, list[Any]], "Deferred[Any]"]
"""A function that starts one operation, given (slot number, 1 for a read or 0, command)."""

TICK_SECONDS = 0.002
LATE_SECONDS = 0.01
"""An open loop skips the operations that are overdue by more than this."""
MOST_OPEN = 1_000_000


@frozen
class Operations:
    """The cycle of operations of a run: the keys, and for each whether it is read or written.

    Commands are built one at a time, as an application builds them. Tens of thousands of prebuilt
    commands would miss the CPU cache, and become the most expensive part of the load.
    """

    keys: list[str]
    reads: bytes
    value: str


def keys(value_bytes: int = 1, prefix: str = "") -> list[str]:
    """Return all keys that are read and written, for values of this size."""
    count = min(KEYS, max(1, STATE_BYTES // value_bytes))
    return [f"{prefix}key-{number:0{KEY_BYTES - 4}d}" for number in range(count)]


def operations(kind: str, value_bytes: int, seed: int, prefix: str = "") -> Operations:
    """Generate the operations of a "write", "read" or "mixed" run.

    A mixed run has 90% reads, and draws its keys from a Zipf distribution.

    Raises:
        InvariantViolated: there is no such kind.
    """
    rng, names, value = random.Random(seed), keys(value_bytes, prefix), "v" * value_bytes
    if kind == "mixed":
        weights = list(accumulate(1 / rank**ZIPF for rank in range(1, len(names) + 1)))
        drawn = rng.choices(names, cum_weights=weights, k=PREPARED)
        return Operations(drawn, bytes(rng.random() < READ_SHARE for _ in drawn), value)
    if kind not in ("read", "write"):
        raise InvariantViolated(f"unknown kind of operations: {kind!r}; this is a bug")
    drawn = rng.choices(names, k=PREPARED)
    return Operations(drawn, bytes([kind == "read"]), value)


class Loop:
    """Base class of the load generators. A subclass decides when each operation starts.

    Attributes:
        latencies: the seconds taken by each operation that finished during the measurement.
        failures: the number of failed operations, by the name of the error's class.
        on_error: is called with the error of each failed operation.
    """

    def __init__(
        self, reactor: Any, issue: Issue, drawn: Operations, clock: Callable[[], float]
    ) -> None:
        """Prepare the generator without starting it."""
        self.latencies = array("d")
        self.failures: dict[str, int] = {}
        self.on_error: Callable[[BaseException | None], None] = lambda _: None
        self._reactor = reactor
        self._issue = issue
        self._next_key = cycle(drawn.keys).__next__
        self._next_reads = cycle(drawn.reads).__next__
        self._value = drawn.value
        self._clock = clock
        self._open = 0
        self._running = self._measuring = False
        self._idle: Deferred[None] | None = None

    def extra_results(self) -> dict[str, float]:
        """Return additional results of the last measurement. The base class has none."""
        return {}

    def stop(self) -> Deferred[None]:
        """Stop issuing operations. The Deferred fires when the last one has finished."""
        self._running = False
        self._idle = Deferred()
        self._fire_if_idle()
        return self._idle

    def _fail(self, error: BaseException | None) -> None:
        name = type(error).__name__
        self.failures[name] = self.failures.get(name, 0) + 1
        self.on_error(error)

    def _end_one(self) -> None:
        self._open -= 1
        self._fire_if_idle()

    def _fire_if_idle(self) -> None:
        if not self._open and self._idle is not None and not self._idle.called:
            self._idle.callback(None)


class ClosedLoop(Loop):
    """A closed loop: a fixed number of operations is outstanding."""

    def __init__(
        self,
        reactor: Any,
        issue: Issue,
        drawn: Operations,
        outstanding: int,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """Prepare the generator without starting it."""
        super().__init__(reactor, issue, drawn, clock)
        self._outstanding = outstanding
        self._most = MOST_LATENCIES
        self._counted: Deferred[Any] | None = None

    def start(self) -> None:
        """Start `outstanding` operations, and replace each one that finishes until `stop`."""
        self._running = True
        self._open = self._outstanding
        for place in range(self._outstanding):
            self._one(place)

    async def measure(self, seconds: float, count: int = 0) -> float:
        """Record latencies and failures for `seconds`, and return the actual duration in seconds.

        If `count` is given, the measurement ends early once that many operations have finished.
        """
        self.latencies = array("d")
        self.failures = {}
        self._most = count or MOST_LATENCIES
        self._measuring = True
        begun = self._clock()
        self._counted = deferLater(self._reactor, seconds)
        try:
            await self._counted
        except CancelledError:
            # All `count` operations were answered.
            pass
        self._counted = None
        self._measuring = False
        return self._clock() - begun

    def _one(self, place: int) -> None:
        is_read, key = self._next_reads(), self._next_key()
        command = ["get", key] if is_read else ["set", key, self._value]
        begun = self._clock()
        self._issue(place, is_read, command).addCallbacks(
            self._answered, self._failed, (place, begun), NO_NAMES, (place,), NO_NAMES
        )

    def _answered(self, result: object, place: int, begun: float) -> None:
        # A raw connection returns a batch of one result, which may be an error.
        if type(result) is list and isinstance(result[0], RaftError):
            self._fail(result[0])
            self._pause(place)
            return
        if self._measuring:
            self.latencies.append(self._clock() - begun)
            if len(self.latencies) >= self._most:
                self._measuring = False
                if self._counted is not None:
                    self._counted.cancel()
        if self._running:
            self._one(place)
        else:
            self._end_one()

    def _failed(self, failure: Failure, place: int) -> None:
        self._fail(failure.value)
        self._pause(place)

    def _pause(self, place: int) -> None:
        if self._running:
            self._reactor.callLater(PAUSE_SECONDS, self._resume, place)
        else:
            self._end_one()

    def _resume(self, place: int) -> None:
        if self._running:
            self._one(place)
        else:
            self._end_one()


def summary(latencies: array[float], seconds: float) -> dict[str, float]:
    """Return the throughput, and the latency percentiles in milliseconds."""
    ordered = array("d", sorted(latencies))
    found: dict[str, float] = {"ops_per_second": len(ordered) / seconds if seconds else 0.0}
    for name, share in PERCENTILES.items():
        found[name] = _at(ordered, share)
    return found


def percentile(latencies: array[float], share: float) -> float:
    """Return the percentile `share`, from 0 to 1, of latencies in seconds, as milliseconds.

    The result is 0 if there are no latencies.
    """
    return _at(sorted(latencies), share)


def _at(ordered: Sequence[float], share: float) -> float:
    at = min(len(ordered) - 1, int(len(ordered) * share))
    return 1000 * ordered[at] if ordered else 0.0


PERCENTILES: Mapping[str, float] = {"p50_ms": 0.5, "p99_ms": 0.99, "p999_ms": 0.999, "max_ms": 1.0}


class OpenLoop(Loop):
    """An open loop: operations at a fixed rate.

    Attributes:
        refusals: the seconds from issue to refusal of each operation that failed with `Overloaded`.
            These are not counted in `failures`.
    """

    def __init__(
        self,
        reactor: Any,
        issue: Issue,
        drawn: Operations,
        per_second: float,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """Prepare the generator without starting it."""
        super().__init__(reactor, issue, drawn, clock)
        self.refusals = array("d")
        self._per_second = per_second
        self._begun = self._seconds = 0.0
        self._due = self._offered = self._most_open = 0

    def start(self) -> None:
        """Start issuing operations at the fixed rate."""
        self._running = True
        self._begun = self._clock()
        self._tick()

    async def measure(self, seconds: float, count: int = 0) -> float:
        """Record latencies for `seconds`, and return the actual duration.

        `count` is ignored, because the rate determines the number of operations.
        """
        self.latencies, self.refusals, self.failures = array("d"), array("d"), {}
        self._offered, self._most_open = 0, self._open
        self._measuring = True
        begun = self._clock()
        await deferLater(self._reactor, seconds)
        self._measuring = False
        self._seconds = self._clock() - begun
        return self._seconds

    def extra_results(self) -> dict[str, float]:
        """Return a dict of the last measurement's duration, and its offered and refused operations.

        It also has the latencies of the refusals, and the most operations that were in flight at
        once.
        """
        return {
            "seconds": self._seconds,
            "offered": self._offered,
            "refused": len(self.refusals),
            "refused_p50_ms": percentile(self.refusals, 0.5),
            "refused_p99_ms": percentile(self.refusals, 0.99),
            "most_open": self._most_open,
        }

    def _tick(self) -> None:
        if not self._running:
            return
        due = int((self._clock() - self._begun) * self._per_second)
        # Skip operations that this process was too busy to issue, or they would come in a burst.
        self._due = max(self._due, due - int(LATE_SECONDS * self._per_second) - 1)
        for _ in range(min(due - self._due, MOST_OPEN - self._open)):
            self._one()
        self._reactor.callLater(TICK_SECONDS, self._tick)

    def _one(self) -> None:
        is_read, key = self._next_reads(), self._next_key()
        command = ["get", key] if is_read else ["set", key, self._value]
        place = self._due
        self._due += 1
        self._offered += 1
        self._open += 1
        if self._open > self._most_open:
            self._most_open = self._open
        due, begun = self._begun + self._due / self._per_second, self._clock()
        self._issue(place, is_read, command).addCallbacks(
            self._answered, self._failed, (due, begun), {}, (begun,), {}
        )

    def _answered(self, result: object, due: float, begun: float) -> None:
        # A raw connection returns a batch of one result, which may be an error.
        if type(result) is list and isinstance(result[0], RaftError):
            self._record_error(result[0], begun)
        elif self._measuring:
            self.latencies.append(self._clock() - due)
        self._end_one()

    def _failed(self, failure: Failure, begun: float) -> None:
        self._record_error(failure.value, begun)
        self._end_one()

    def _record_error(self, error: BaseException | None, begun: float) -> None:
        if not self._measuring:
            return
        if isinstance(error, Overloaded):
            self.refusals.append(self._clock() - begun)
            return
        self._fail(error)
