"""Proxies: the methods of a replicated class as calls to a cluster.

A proxy class inherits from one of these and from the replicated class, in this order. Commands are
applied exactly once, and queries are linearizable. A call raises the method's `Refusal`,
`BadCommand` for a bad argument, `CommandFailed` if the method raised something else, and otherwise
what the client or node raises. After any `Refused` error nothing has changed.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, Self

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from raft.errors import (
    BadCommand,
    BadConfiguration,
    CommandError,
    NodeStopped,
    NotApplied,
    RaftError,
    ResultDropped,
    Timeout,
)
from raft.interfaces import Value
from raft.objects.calls import Call
from raft.objects.changes import QUERY, Change
from raft.objects.methods import Remote, ReturnsCoroutines, ReturnsDeferreds
from raft.objects.plan import Operation, Plan, plan_of
from raft.objects.replicated import Replicated
from raft.objects.shapes import PLAIN_ERRORS, from_plain

PAUSE_SECONDS: Final = 0.1
"""The backoff of `next_change` while the cluster has no leader."""


class DeferredCluster(Protocol):
    """A `RaftService` or a `RaftClient`."""

    @property
    def reactor(self) -> Any:
        """The reactor that it runs in."""

    def write(self, command: object, timeout: float | None = None, /) -> Deferred[Any]:
        """Apply a command."""


class AsyncCluster(Protocol):
    """An `AsyncClient`, or a node that is embedded in an asyncio program."""

    async def __aenter__(self) -> object: ...

    async def write(self, command: object, timeout: float | None = None, /) -> Any:
        """Apply a command."""


class BlockingCluster(Protocol):
    """A `BlockingClient` or a `SimCluster`."""

    def write(self, command: object, timeout: float = ..., /) -> Value:
        """Apply a command."""


class _Proxy(Remote):
    """What the three proxies share."""

    def _connect(self, via: Any, timeout: float | None) -> None:
        kinds = [each for each in type(self).__mro__ if not issubclass(each, Remote)]
        name = type(self).__name__
        if not issubclass(kinds[0], Replicated):
            raise BadConfiguration(f"write `class {name}(..., YourReplicatedClass): ...`")
        if getattr(via, "has_sessions", True) is False:
            raise BadConfiguration(f"{name} needs a client with sessions, as it has by default")
        self._plan: Plan = plan_of(kinds[0])
        self._via, self._timeout = via, timeout
        self._options = () if timeout is None else (timeout,)
        if hasattr(via, "write_once"):
            self._write = via.write_once
            self._read = partial(via.read, consistency="linearizable", retry=True)
        else:
            self._write, self._read = via.write, via.read

    def __repr__(self) -> str:
        return f"<{type(self).__name__}>"

    if not TYPE_CHECKING:
        __eq__, __ne__, __hash__ = object.__eq__, object.__ne__, object.__hash__

        def __getattr__(self, name: str) -> object:
            hint = (
                "; a proxy has no fields, so read it in a @query"
                if hasattr(type(self), name)
                else ""
            )
            raise AttributeError(f"{type(self).__name__} has no attribute {name!r}{hint}")

    def using(self, *, timeout: float) -> Self:
        """Return a proxy whose calls have this timeout, in seconds."""
        other = Replicated.__new__(type(self))  # type: ignore[type-var]
        other.__dict__.update(self.__dict__)
        other._connect(self._via, timeout)
        return other

    def _operation(self, name: str) -> Operation:
        if (operation := self._plan.operations.get(name)) is None:
            raise BadConfiguration(
                f"{self._plan.name}.{name} overrides a command or query without being one; write "
                "@command or @query above it"
            )
        return operation

    def _send(self, operation: Operation, call: Call) -> Any:
        return (self._write if operation.is_command else self._read)(call.request, *self._options)

    def _change_request(self, after: Change | None) -> Any:
        if after is None:
            return self._read([QUERY, -1, 0], *self._options)
        return self._via.wait([QUERY, after.revision, after._history])

    def _change(self, answer: Any, after: Change | None) -> Change | None:
        """Return the change in an answer; None if the node has no news."""
        revision, history, keys = answer
        if after is not None and history == after._history and revision <= after.revision:
            return None
        if keys is None:
            return Change(revision, None, history)
        fields = {each.stored_name: each for each in self._plan.fields}
        try:
            typed = [
                (field.name, from_plain(key, field.types[0]) if field.is_table else None)
                for name, key in keys
                if (field := fields.get(name)) is not None
            ]
        except PLAIN_ERRORS:
            return Change(revision, None, history)
        return Change(revision, tuple(typed), history)

    def _is_passing(self, error: RaftError, after: Change | None) -> bool:
        """Tell whether `next_change` goes on after an error."""
        is_over = isinstance(error, NodeStopped) or getattr(self._via, "is_closed", False)
        return after is not None and isinstance(error, NotApplied | Timeout) and not is_over

    async def _next_change(self, after: Change | None, sleep: Any) -> Change:
        while True:
            try:
                if change := self._change(await self._change_request(after), after):
                    return change
            except RaftError as error:
                if not self._is_passing(error, after):
                    raise
                await sleep(PAUSE_SECONDS)


def _typed(result: object, operation: Operation) -> Any:
    try:
        return from_plain(result, operation.result_type)
    except PLAIN_ERRORS as error:
        kind = ResultDropped if operation.is_command else BadCommand
        raise kind(f"the result of {operation.name}() does not fit this code: {error}") from error


async def _following(next_change: Any) -> AsyncIterator[Change]:
    change = None
    while True:
        yield (change := await next_change(change))


class DeferredProxy(_Proxy, ReturnsDeferreds):
    """The base of a proxy for Twisted: `class RemoteHall(DeferredProxy, Hall): ...`."""

    def __init__(self, via: DeferredCluster) -> None:
        """Call through an embedded `RaftService`, or through a `RaftClient`."""
        self._connect(via, None)

    def _call(self, name: str, /, *args: object, **named: object) -> Deferred[Any]:
        operation = self._operation(name)
        try:
            return self._sent(operation, operation.encoder.call(args, named))
        except BadCommand as error:
            return fail(error)

    def _sent(self, operation: Operation, call: Call) -> Deferred[Any]:
        sent: Deferred[Any] = self._send(operation, call)
        return sent.addCallbacks(_typed, self._failed, (operation,), errbackArgs=(operation, call))

    def _failed(self, failure: Failure, operation: Operation, call: Call) -> Any:
        if not isinstance(error := failure.value, CommandError):
            return failure
        if call.try_another_form(error):
            return self._sent(operation, call)
        return Failure(self._plan.typed(error))

    def next_change(self, after: Change | None = None) -> Deferred[Change]:
        """Fire with what has changed after `after`; without it, at once with the present revision.

        It waits through elections and outages, until it is cancelled.
        """
        sleep = partial(deferLater, self._via.reactor)
        return Deferred.fromCoroutine(self._next_change(after, sleep))

    def changes(self) -> AsyncIterator[Change]:
        """Yield a change without keys, and then all later ones; see `next_change`."""
        return _following(self.next_change)


class AsyncProxy(_Proxy, ReturnsCoroutines):
    """The base of a proxy for asyncio: `class RemoteHall(AsyncProxy, Hall): ...`."""

    def __init__(self, via: AsyncCluster) -> None:
        """Call through an `AsyncClient`, or through a node in this program."""
        self._connect(via, None)

    async def _call(self, name: str, /, *args: object, **named: object) -> Any:
        operation = self._operation(name)
        call = operation.encoder.call(args, named)
        while True:
            try:
                sent: Awaitable[Any] = self._send(operation, call)
                return _typed(await sent, operation)
            except CommandError as error:
                if not call.try_another_form(error):
                    raise self._plan.typed(error) from None

    async def next_change(self, after: Change | None = None) -> Change:
        """Return what has changed after `after`; without it, at once the present revision.

        It waits through elections and outages, until it is cancelled.
        """
        return await self._next_change(after, asyncio.sleep)

    def changes(self) -> AsyncIterator[Change]:
        """Yield a change without keys, and then all later ones; see `next_change`."""
        return _following(self.next_change)


class BlockingProxy(_Proxy):
    """The base of a proxy for threads and tests: `class RemoteHall(BlockingProxy, Hall): ...`."""

    def __init__(self, via: BlockingCluster) -> None:
        """Call through a `BlockingClient`, or through a `SimCluster`."""
        self._connect(via, None)

    def _call(self, name: str, /, *args: object, **named: object) -> Any:
        operation = self._operation(name)
        call = operation.encoder.call(args, named)
        while True:
            try:
                return _typed(self._send(operation, call), operation)
            except CommandError as error:
                if not call.try_another_form(error):
                    raise self._plan.typed(error) from None

    def next_change(self, after: Change | None = None) -> Change:
        """Return what has changed after `after`; without it, at once the present revision.

        It waits through elections and outages, until the client is closed.
        """
        while True:
            try:
                if change := self._change(self._change_request(after), after):
                    return change
            except RaftError as error:
                if not self._is_passing(error, after):
                    raise
                time.sleep(PAUSE_SECONDS)

    def changes(self) -> Iterator[Change]:
        """Yield a change without keys, and then all later ones; see `next_change`."""
        change = None
        while True:
            yield (change := self.next_change(change))
