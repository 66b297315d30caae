"""`Worker`: the handlers of an application's jobs, and the ways to run them."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from functools import partial
from operator import is_
from typing import Any, TypeVar

from twisted.application.service import Service

from raft.client import RaftClient
from raft.coordination.leases import checked_ttl
from raft.coordination.machine.checks import LONGEST_SECONDS
from raft.coordination.waiters import MOST_WAITING
from raft.errors import BadConfiguration, CommandError
from raft.objects.coordination import checked_name
from raft.objects.worker.dispatch import Dispatcher
from raft.objects.worker.draining import SimulatedCluster, drain
from raft.objects.worker.handlers import Handler
from raft.objects.worker.service import Settings, WorkerService

F = TypeVar("F", bound=Callable[..., object])


class Worker:
    """The handlers of jobs, by queue and by type. `raft worker module:name` runs them."""

    def __init__(
        self, *, concurrency: int = 8, stop_seconds: float = 25, lease_seconds: float = 10
    ) -> None:
        """Create a worker without handlers.

        Args:
            concurrency: how many jobs of each queue run at once.
            stop_seconds: how long a stop waits for the running jobs.
            lease_seconds: how long a worker keeps its jobs while it is dead, cut off, or too busy
                to renew its lease.

        Raises:
            BadConfiguration: a number is out of range.
        """
        if type(concurrency) is not int or not 1 <= concurrency <= MOST_WAITING:
            raise BadConfiguration(
                f"concurrency is {concurrency!r}; give an int from 1 to {MOST_WAITING}"
            )
        if type(stop_seconds) not in (int, float) or not 0 <= stop_seconds <= LONGEST_SECONDS:
            raise BadConfiguration(
                f"stop_seconds is {stop_seconds!r}; give seconds from 0 to {LONGEST_SECONDS}"
            )
        self._settings = Settings(
            concurrency, stop_seconds, checked_ttl("lease_seconds", lease_seconds)
        )
        self._queues: dict[str, Dispatcher] = {}
        self._registered: list[tuple[Callable[..., object], bool]] = []

    def handler(self, queue: str) -> Callable[[F], F]:
        """Return a decorator that registers a function for the jobs of one type in `queue`.

        The first parameter's annotation names that type, and says where the function runs:
        `BlockingItem[T]` in a thread, `AsyncItem[T]` in asyncio, and `Item[T]` in the reactor. A
        second parameter gets a proxy of its annotated class. Returning finishes the job, and an
        exception retries it with backoff.

        Raises:
            BadConfiguration: the function has other parameters, or its type has a handler already.
        """
        try:
            name = checked_name(queue)
        except CommandError as error:
            raise BadConfiguration(
                f'the queue is {queue!r}, but {error.detail}; write @worker.handler("mail")'
            ) from None

        def register(function: F) -> F:
            dispatcher = self._queues.get(name) or Dispatcher(name)
            dispatcher.add(Handler.of(function))
            self._queues[name] = dispatcher
            caller = sys._getframe(1)
            self._registered.append((function, caller.f_locals is caller.f_globals))
            return function

        return register

    def service(self, client: RaftClient) -> Service:
        """Return a Twisted service that runs the handlers. Close `client` after it has stopped.

        Each job starts with its own copy of the context variables as they are at this call. A job
        in a thread gets only the values that are immutable or can be copied completely.

        Raises:
            BadConfiguration: there is no handler, or the client has no sessions.
        """
        if not isinstance(client, RaftClient) or not client.has_sessions:
            raise BadConfiguration("client: give a RaftClient with sessions, as it has by default")
        return WorkerService(client, self._dispatchers(), self._settings)

    def drain(self, cluster: SimulatedCluster) -> int:
        """In a test, run one job after another until none is ready, and return their number.

        `cluster` is an `InProcessCluster`, such as the fixture `raft_cluster`. If a handler raises
        an exception, its job has used an attempt, and this raises it too.
        """
        if not hasattr(cluster, "blocking_coordination"):
            raise BadConfiguration(
                f"cluster is a {type(cluster).__name__}; give an InProcessCluster, such as the "
                "fixture raft_cluster"
            )
        return drain(cluster, self._dispatchers())

    def _dispatchers(self) -> list[Dispatcher]:
        if not self._queues:
            raise BadConfiguration(
                'the worker has no handler; write @worker.handler("queue") above a function, and '
                "import its module"
            )
        for each, is_direct in self._registered:
            if _is_bypassed(each, is_direct, [other for other, _ in self._registered]):
                raise BadConfiguration(
                    f"jobs would bypass the decorators of {each.__name__}() above "
                    "@worker.handler; write that one first"
                )
        return list(self._queues.values())


def _is_bypassed(function: Any, is_direct: bool, registered: list[Any]) -> bool:
    """Return whether the name of a handler belongs to a wrapper that no job would call.

    Unless `is_direct`, a decorator of the application has registered it, and may return anything.
    """
    # The qualified name of a local function or a method is not a name of its module.
    outer = getattr(inspect.getmodule(function), getattr(function, "__qualname__", ""), function)
    # `handler(queue)(decorator(function))` leaves the name to the function within.
    is_within = inspect.unwrap(function, stop=partial(is_, outer)) is outer
    if is_within or not callable(outer) or any(outer is each for each in registered):
        return False
    if (inner := inspect.unwrap(outer)) is inspect.unwrap(function):
        return True
    # A later `def` of the same name, such as `_`, is not a wrapper.
    is_namesake = inspect.isfunction(inner) and inner.__code__.co_name == function.__name__
    return is_direct and not is_namesake
