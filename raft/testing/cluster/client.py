"""The client of a `SimCluster`, which finds the leader and writes within a session."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final

from attrs import define

from raft.errors import (
    NodeFailed,
    NotApplied,
    OutcomeUnknown,
    RaftError,
    ResultDropped,
    SessionExpired,
    Timeout,
)
from raft.formats.records import NONCE_BYTES
from raft.numbering import Numbering, OpenedSession
from raft.testing.cluster.node import SimNode
from raft.testing.cluster.wire import Wire
from raft.testing.cluster.world import NeverHappened

TRY_SECONDS: Final = 1.0
"""How long the client waits for one attempt before it retries."""


def serving(wire: Wire[SimNode]) -> SimNode | None:
    """Return the leader with the highest term that is ready to serve, or None."""
    leaders = [node for _, node in sorted(wire.nodes.items()) if node.serves]
    return max(leaders, key=lambda node: node.context.server.current_term, default=None)


@define(eq=False)
class SimClient:
    """A blocking client that advances simulated time until it has an answer.

    Writes are retried within a session, so each is applied at most once.
    """

    wire: Wire[SimNode]
    rng: random.Random
    _numbering: Numbering | None = None

    def write(self, command: object, seconds: float) -> Any:
        """Write a command and return its result.

        Raises:
            Refused: the command was refused, for example by the state machine.
            Timeout: no result arrived within `seconds`. The command may still have been applied.
        """
        end = self._now() + seconds
        while True:
            numbering = self._session(end)
            call = numbering.next()
            tries: list[RaftError] = []

            def attempt(node: SimNode, left: float, call: Any = call) -> Callable[[], list[Any]]:
                told = node.write(command, left, call)
                return lambda: told.values

            try:
                return self._ask(attempt, end, tries)
            except SessionExpired as expired:
                # A test may skip hours of simulated time, so an idle session can expire.
                self._numbering = None
                if any(not isinstance(each, NotApplied) for each in tries):
                    raise OutcomeUnknown(
                        "the session expired while the write was retried"
                    ) from expired
            finally:
                numbering.answered(call.sequence)

    def read(self, query: object, seconds: float) -> Any:
        """Run a linearizable query on the leader. It raises the same errors as `write`."""

        def attempt(node: SimNode, left: float) -> Callable[[], list[Any]]:
            told = node.read(query, left)
            return lambda: told.values

        return self._ask(attempt, self._now() + seconds, [])

    def _session(self, end: float) -> Numbering:
        if self._numbering is None:

            def attempt(node: SimNode, left: float) -> Callable[[], list[Any]]:
                told: list[Any] = []
                node.open_session(self.rng.randbytes(NONCE_BYTES), left, told.append)
                return lambda: told

            opened: OpenedSession = self._ask(attempt, end, [])
            self._numbering = Numbering(opened)
        return self._numbering

    def _ask(
        self,
        attempt: Callable[[SimNode, float], Callable[[], list[Any]]],
        end: float,
        tries: list[RaftError],
    ) -> Any:
        world = self.wire.world
        while (left := end - self._now()) > 0:
            node = serving(self.wire)
            if node is None:
                self._wait(lambda: serving(self.wire), left)
                continue
            told = attempt(node, min(left, TRY_SECONDS))
            self._wait(told, min(left, 2 * TRY_SECONDS))
            value = told()[0] if told() else OutcomeUnknown("no answer")
            if not isinstance(value, RaftError):
                return value
            may_repeat = isinstance(value, NotApplied | OutcomeUnknown | Timeout | NodeFailed)
            if not may_repeat or isinstance(value, ResultDropped):
                raise value
            tries.append(value)
            # Without this delay, a node that refuses at once would be retried forever while
            # simulated time stands still.
            world.run(0.01)
        unsure = any(not isinstance(each, NotApplied) for each in tries)
        raise Timeout(unsure, f"{tries[-1] if tries else 'no leader'}; is a majority connected?")

    def _wait(self, until: Callable[[], object], seconds: float) -> None:
        try:
            self.wire.world.run(seconds, until)
        except NeverHappened:
            # The caller checks the condition itself.
            pass

    def _now(self) -> float:
        return float(self.wire.world.seconds())
