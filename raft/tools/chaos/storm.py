"""The random schedule of faults: their kinds, start times and durations.

The choices for the n-th fault depend only on the seed and n, and never on the outcome of earlier
faults, so the same seed gives the same schedule. The affected nodes may depend on which node leads.
"""

from __future__ import annotations

import os
import random
import shutil
import sys
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from raft.tools.chaos import changes, cuts, processes
from raft.tools.chaos.stage import Nobody, Stage

Fault = Callable[[Stage, random.Random], Awaitable[None]]

FAULTS: Final[Mapping[str, tuple[Fault, float]]] = {
    "kill": (processes.kill, 5.0),
    "kill-all": (processes.kill_all, 1.0),
    "pause": (processes.pause, 3.0),
    "slow-call": (processes.slow_call, 3.0),
    "roll": (processes.roll, 0.3),
    "eio": (processes.disk_error, 1.0),
    "enospc": (processes.disk_full_call, 0.5),
    "full": (processes.disk_full, 1.0),
    "descriptors": (processes.few_descriptors, 0.5),
    "clock": (processes.wall_clock, 1.0),
    "strangers": (processes.strangers, 0.5),
    "transfer": (processes.transfer, 1.0),
    "one-way": (cuts.one_way, 2.0),
    "deaf": (cuts.deaf, 1.5),
    "mute": (cuts.mute, 1.0),
    "isolate": (cuts.isolate, 2.0),
    "sleeper": (cuts.sleeper, 1.0),
    "halves": (cuts.halves, 1.0),
    "black-hole": (cuts.black_hole, 1.0),
    "trickle": (cuts.trickle, 0.5),
    "delay": (cuts.delay, 1.0),
    "refuse": (cuts.refuse, 0.7),
    "flap": (cuts.flap, 0.5),
    "reset": (cuts.reset, 0.7),
    "duplicate": (cuts.duplicate, 0.7),
    "garbage": (cuts.garbage, 0.7),
    "clients": (cuts.clients_cut, 1.0),
    "replace": (changes.replace, 0.4),
    "learner": (changes.grow_and_shrink, 0.4),
    "wipe": (changes.wipe, 0.4),
}
"""The function and the relative weight of each fault, by name."""

STRACE: Final = ("eio", "enospc")

AT_ONCE: Final = 3
"""The maximum number of concurrent faults."""

SWARM: Final = (0.0, 1.0, 1.0, 3.0)
"""The factors from which each phase draws one per fault, to multiply that fault's weight."""


def unavailable() -> dict[str, str]:
    """Return the faults that this host cannot inject, by name, each with the reason."""
    found = {}
    if shutil.which("strace") is None:
        found = dict.fromkeys(STRACE, "strace is not installed")
    if sys.platform != "linux":
        found |= dict.fromkeys((*STRACE, "descriptors"), "this fault requires Linux")
    if sys.platform != "linux" or os.geteuid() != 0:
        found["full"] = "mounting a small disk requires root on Linux"
    return found


class FaultSchedule:
    """Injects the random faults of one phase.

    Attributes:
        weights: the weight of each kind of fault in this phase, by name.
        count: how many faults were drawn.
    """

    def __init__(
        self, stage: Stage, seed: str, kinds: Collection[str] = (), mean_seconds: float = 1.0
    ) -> None:
        """Choose how likely each kind of fault is in this phase, without injecting any yet.

        Args:
            stage: the cluster to inject faults into.
            seed: the seed of this phase.
            kinds: the names of the faults to choose from, with their standard weights. If it is
                empty, all faults are used with randomly scaled weights, some of which are zero.
            mean_seconds: the mean time between two faults.
        """
        rng, missing = random.Random(f"{seed} weights"), unavailable()
        self.weights = {
            name: weight * (1.0 if kinds else rng.choice(SWARM))
            for name, (_, weight) in FAULTS.items()
            if (not kinds or name in kinds) and name not in missing
        }
        self.count = 0
        self._stage = stage
        self._seed = seed
        self._mean_seconds = mean_seconds
        self._failure: Failure | None = None
        self._running: dict[int, Deferred[None]] = {}

    def draw(self, number: int) -> tuple[float, str, random.Random]:
        """Return the delay before fault `number`, its kind, and its random number generator."""
        rng = random.Random(f"{self._seed} {number}")
        pause = min(4 * self._mean_seconds, rng.expovariate(1 / self._mean_seconds))
        (kind,) = rng.choices(list(self.weights), list(self.weights.values()))
        return pause, kind, rng

    async def inject(self, seconds: float) -> None:
        """Inject faults for `seconds`, and then wait until the last one has ended.

        A fault is skipped if `AT_ONCE` others are in progress, or if no node is eligible for it.
        """
        end = time.monotonic() + seconds
        while True:
            self.count += 1
            pause, kind, rng = self.draw(self.count)
            left = end - time.monotonic()
            await self._stage.sleep(max(0.0, min(pause, left)))
            if pause >= left:
                break
            if len(self._running) >= AT_ONCE:
                self._stage.tally["left out"] += 1
                continue
            self._begin(kind, rng)
        await DeferredList(list(self._running.values()))
        if self._failure is not None:
            self._failure.raiseException()

    def _begin(self, kind: str, rng: random.Random) -> None:
        number, (fault, _) = self.count, FAULTS[kind]
        running = self._running[number] = Deferred.fromCoroutine(self._strike(fault, rng))
        running.addBoth(self._ended, number)

    def _ended(self, result: object, number: int) -> None:
        self._running.pop(number, None)
        if isinstance(result, Failure):
            # The fault's own code failed. That is not a violation by the cluster.
            self._failure = self._failure or result

    async def _strike(self, fault: Fault, rng: random.Random) -> None:
        try:
            await fault(self._stage, rng)
        except Nobody:
            self._stage.tally["left out"] += 1
