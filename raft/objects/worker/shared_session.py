"""The calls of a worker's handlers, which share one session and so wait for each other.

If one command hangs, the others time out with it, and nothing tells which one is at fault. So each
`finishing` command that has timed out beside others is sent once more, alone. Its handler does not
run again, and only the job whose command times out alone loses an attempt.

A call with a timeout of its own must end in time, so it is neither delayed nor repeated.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.client import RaftClient
from raft.coordination import Item
from raft.coordination.deferreds import Signal, Slots, shielded
from raft.errors import RaftError, Timeout

Send = Callable[[], Deferred[Any]]


class SharedSession:
    """Orders the calls of all jobs. Use it in the reactor's thread only.

    Attributes:
        sent_count: how many commands it has sent, and `ended_count` how many of them have ended.
    """

    def __init__(self, client: RaftClient) -> None:
        self.client = client
        self.sent_count = 0
        self.ended_count = 0
        self._turn = Slots(1)
        self._idle = Signal()

    def in_turn(self, send: Send) -> Deferred[Any]:
        """Call `send` after the commands that are being repeated."""
        return send() if self._turn.is_idle else Deferred.fromCoroutine(self._later(send))

    async def _later(self, send: Send) -> Any:
        if (turn := self._turn.take()) is not None:
            await turn
        try:
            sent = send()
        finally:
            self._turn.give_back()
        return await sent

    def write(self, command: object) -> Deferred[Any]:
        """Send and count a command."""
        sent = self.client.write(command)
        self.sent_count += 1
        return sent.addBoth(self._ended)

    def _ended(self, result: Any) -> Any:
        self.ended_count += 1
        if self.ended_count == self.sent_count and not self._turn.is_idle:
            self._idle.fire()
        return result

    async def repeat_alone(self, item: Item, send: Send, failure: Failure) -> Any:
        """Call `send` while no other command is in flight; raise `failure` if `item` has ended."""
        if (turn := self._turn.take()) is not None:
            await turn
        try:
            if self.ended_count < self.sent_count:
                await self._idle.wait()
            if not await self._is_unfinished(item):
                failure.raiseException()
            try:
                return await send()
            except Timeout:
                # The calls that are waiting would time out too, until the node has interrupted it.
                await self._is_unfinished(item)
                raise
        finally:
            self._turn.give_back()

    async def _is_unfinished(self, item: Item) -> bool:
        """Wait until the cluster answers, and return whether the delivery still lasts."""
        access = item._place.access
        # Unlike a query, this is ordered after the commands of the session that have timed out.
        check = ["commit", [item.proof], []]
        try:
            answer = await access.run(access.retry(lambda: shielded(self.client.write(check))))
        except RaftError:
            return False
        return bool(answer[0])


class JobClient:
    """The client of one job's proxy."""

    def __init__(self, session: SharedSession, item: Item) -> None:
        self._session = session
        self._item = item
        self._last_command: object = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session.client, name)

    def read(self, query: object, timeout: float | None = None) -> Deferred[Any]:
        """See `RaftClient`."""
        send = partial(self._session.client.read, query, timeout)
        return self._session.in_turn(send) if timeout is None else send()

    def write(self, command: object, timeout: float | None = None) -> Deferred[Any]:
        """See `RaftClient`."""
        self._last_command = command
        if timeout is not None:
            return self._session.client.write(command, timeout)
        return self._session.in_turn(partial(self._send, command))

    def _send(self, command: object) -> Deferred[Any]:
        ended_count = self._session.ended_count
        sent = self._session.write(command)
        return sent.addErrback(self._failed, command, ended_count)

    def _failed(self, failure: Failure, command: Any, ended_count: int) -> Any:
        if not (isinstance(failure.value, Timeout) and self._finishes_job(command)):
            return failure
        if self._session.sent_count == ended_count + 1:
            failure.value.add_note(
                f"{command[0]}() was the worker's only command in flight, so it hangs or the "
                "cluster is unavailable; see `raft status` and the nodes' logs."
            )
            return failure
        if command is not self._last_command:
            # It must not take effect after a later command of its handler.
            return failure
        send = partial(self._send, command)
        return Deferred.fromCoroutine(self._session.repeat_alone(self._item, send, failure))

    def _finishes_job(self, command: object) -> bool:
        match command:
            case [_, _, {"then": [operation]}]:
                return bool(operation == self._item.finish)
        return False
