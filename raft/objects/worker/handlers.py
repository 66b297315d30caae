"""A handler's declaration, and the arguments with which it is called."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import Any, Final, cast, get_args, get_origin, get_type_hints

from attrs import frozen

from raft.aio import AsyncItem
from raft.blocking import BlockingItem
from raft.bridge.remote import Bound
from raft.bridge.thread import Call
from raft.coordination import Item
from raft.errors import BadConfiguration
from raft.objects import AsyncProxy, BlockingProxy, DeferredProxy
from raft.objects.base import ClusterObject
from raft.objects.worker.shared_session import JobClient, SharedSession

_PROXIES: Final[dict[Any, type]] = {
    BlockingItem: BlockingProxy,
    AsyncItem: AsyncProxy,
    Item: DeferredProxy,
}


@frozen
class _SharedClient:
    """A proxy's client outside the reactor. All jobs use one `RaftClient`, and share batches."""

    _client: Bound[JobClient]
    _wait: Callable[[Call[Any]], Any]

    def write(self, *words: Any) -> Any:
        return self._wait(self._client.call(lambda client: client.write(*words)))

    def read(self, *words: Any) -> Any:
        return self._wait(self._client.call(lambda client: client.read(*words)))

    def wait(self, query: object) -> Any:
        return self._wait(self._client.call(lambda client: client.wait(query)))


@frozen
class Handler:
    """A function that takes an `item_class[hint]`, and a `proxy_class` unless that is None."""

    function: Callable[..., Any]
    name: str
    item_class: Any
    hint: Any
    proxy_class: Any

    @classmethod
    def of(cls, function: Callable[..., Any]) -> Handler:
        """Read a function's annotations; raise `BadConfiguration` if it cannot be a handler."""
        name = f"{getattr(function, '__name__', function)}()"
        job, *proxies = _parameter_types(function, name) or [None]
        if problem := _problem(function, get_origin(job), proxies):
            raise BadConfiguration(f"the handler {name} {problem}")
        return cls(function, name, get_origin(job), get_args(job)[0], next(iter(proxies), None))

    def call(self, item: Item, session: Bound[SharedSession]) -> Any:
        """Call the function in the current thread, and return its result."""
        client = session.sibling(JobClient(session.value, item))
        job, via = item, cast("object", client.value)
        is_blocking = self.item_class is BlockingItem
        if self.item_class is not Item:
            job = self.item_class(client.sibling(item))
            via = _SharedClient(client, Call.wait if is_blocking else Call.wait_async)
        result = self.function(job, *([self.proxy_class(via)] if self.proxy_class else []))
        if is_blocking and inspect.isawaitable(result):
            raise TypeError(
                f"{self.name} returned an awaitable, which no thread awaits; let it take an "
                "AsyncItem for asyncio, or an Item for Twisted"
            )
        return result


def _parameter_types(function: Callable[..., Any], name: str) -> list[Any]:
    """Return the annotation, or None, of each parameter that needs an argument."""
    try:
        hints = get_type_hints(function, include_extras=True)
        parameters = inspect.signature(function).parameters.values()
    except Exception as error:
        raise BadConfiguration(
            f"the annotations of the handler {name} cannot be read ({error}); give a function "
            "whose types are defined or imported above it, outside `if TYPE_CHECKING`"
        ) from error
    return [
        None if it.kind is it.KEYWORD_ONLY else hints.get(it.name)
        for it in parameters
        if it.default is it.empty and it.kind not in (it.VAR_POSITIONAL, it.VAR_KEYWORD)
    ]


def _problem(function: Callable[..., Any], item_class: Any, proxies: list[Any]) -> str:
    """Return what is wrong with a declaration, with the remedy, or ""."""
    if (base := _PROXIES.get(item_class)) is None:
        return (
            "names no type of job; annotate its first parameter as BlockingItem[YourJob] for a "
            "thread, AsyncItem[YourJob] for asyncio, or Item[YourJob] for Twisted"
        )
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        return "is a generator, whose body would not run; remove its `yield`"
    if item_class is BlockingItem and inspect.iscoroutinefunction(function):
        return "is async; let it take an AsyncItem for asyncio, or an Item for Twisted"
    is_async = any(map(inspect.iscoroutinefunction, (function, inspect.unwrap(function))))
    if item_class is AsyncItem and not is_async:
        return "takes an AsyncItem; write `async def`, or let it take a BlockingItem"
    if len(proxies) > 1:
        return "gets only a job and a proxy; give its other parameters defaults"
    if any(not {base, ClusterObject} <= {*getattr(it, "__mro__", ())} for it in proxies):
        return (
            "gets a proxy as its second positional argument; annotate that with a class such as "
            f"`class Remote({base.__name__}, YourClass): ...`"
        )
    return ""
