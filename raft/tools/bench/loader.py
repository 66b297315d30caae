"""The benchmark's handle on one load generator, to which it sends JSON commands ("orders")."""

from __future__ import annotations

import json
import subprocess
import time
from pathlib import Path
from typing import Any

from attrs import Factory, define
from twisted.internet.defer import Deferred
from twisted.internet.endpoints import UNIXClientEndpoint, connectProtocol
from twisted.internet.error import ConnectError
from twisted.internet.protocol import Protocol, connectionDone
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.errors import InvariantViolated, Timeout
from raft.tools.bench.plan import START_SECONDS, Row

ANSWER_SECONDS = 60.0
"""How long an order may overrun its requested duration before it times out."""
POLL_SECONDS = 0.02


class _Answers(Protocol):
    """A connection to a worker, which sends orders and receives their answers."""

    transport: Any

    def __init__(self) -> None:
        self._received = b""
        self._waiting: Deferred[Row] | None = None

    def order(self, order: Row) -> Deferred[Row]:
        """Send an order, and return a Deferred that fires with its answer."""
        self._waiting = Deferred()
        self.transport.write(json.dumps(order).encode() + b"\n")
        return self._waiting

    def dataReceived(self, data: bytes) -> None:
        """Buffer input, and deliver the answer once its line is complete."""
        self._received += data
        if self._received.endswith(b"\n") and self._waiting is not None:
            waiting, self._waiting = self._waiting, None
            line, self._received = self._received, b""
            waiting.callback(json.loads(line))

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Fail the pending order, because the worker has gone."""
        if self._waiting is not None:
            waiting, self._waiting = self._waiting, None
            waiting.errback(InvariantViolated("the load generator's process has exited"))


@define(eq=False)
class Loader:
    """A handle on one worker. `process` is None if the worker runs inside a node."""

    reactor: Any
    path: Path
    pid: int
    process: subprocess.Popen[bytes] | None = None
    _answers: _Answers = Factory(_Answers)

    async def connect(self) -> None:
        """Connect to the worker, which may still be starting.

        Raises:
            Timeout: it does not answer.
        """
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                endpoint = UNIXClientEndpoint(self.reactor, str(self.path))
                await connectProtocol(endpoint, self._answers)
                return
            except ConnectError as error:
                if time.monotonic() > deadline:
                    raise Timeout(
                        False, f"no load generator answers on the socket {self.path}"
                    ) from error
            await deferLater(self.reactor, POLL_SECONDS)

    async def order(self, order: Row, seconds: float = 0.0) -> Row:
        """Send the worker a command, and return its answer. `seconds` is how long it should take.

        Raises:
            InvariantViolated: the worker failed. The message includes its error.
        """
        waiting = self._answers.order(order)
        answer = await waiting.addTimeout(seconds + ANSWER_SECONDS, self.reactor)
        if "error" in answer:
            raise InvariantViolated(f"the load generator failed: {answer['error']}")
        return answer

    def close(self) -> None:
        """Disconnect from the worker, and kill it if it has its own process."""
        if self._answers.transport is not None:
            self._answers.transport.loseConnection()
        if self.process is not None:
            self.process.kill()
            self.process.wait()
