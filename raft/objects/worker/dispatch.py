"""The choice of a job's handler, by the class name that is stored with the job."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache, reduce
from operator import or_
from types import UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin

from raft.coordination import Coordination, Item
from raft.errors import BadConfiguration, cause_of
from raft.objects.durable.queues.job_values import JobFacts, JobType
from raft.objects.durable.values.converters import TAG, is_wrapper
from raft.objects.durable.values.job_names import all_names
from raft.objects.worker.handlers import Handler

_cached_type = lru_cache(256)(JobType)


class _Route(NamedTuple):
    handler: Handler
    job_type: JobType


class Dispatcher:
    """The handlers of the queue named `queue`."""

    def __init__(self, queue: str) -> None:
        self.queue = queue
        self._routes: dict[str, _Route] = {}
        """By the stored name of a class. Plain values have the name ""."""

    def add(self, handler: Handler) -> None:
        """Add a handler; raise `BadConfiguration` if its type is invalid or has one already."""
        try:
            types = _types_by_tag(handler.hint)
        except BadConfiguration as error:
            raise BadConfiguration(f"the handler {handler.name}: {cause_of(error)}") from error
        for tag in sorted(types.keys() & self._routes.keys()):
            raise BadConfiguration(
                f"the handlers {self._routes[tag].handler.name} and {handler.name} both take "
                f"{tag or 'plain values'} from the queue {self.queue!r}; give each a class of "
                "jobs or a queue of its own"
            )
        self._routes |= {tag: _Route(handler, each) for tag, each in types.items()}

    def item_classes(self) -> set[type]:
        """Return the classes of items that the handlers take."""
        return {route.handler.item_class for route in self._routes.values()}

    def hints(self) -> dict[str, Any]:
        """Return the types that the handlers take, by the names of their classes."""
        return {tag: route.job_type.hint for tag, route in self._routes.items()}

    def hint_for(self, names: Sequence[str]) -> Any:
        """Return the type as which a class with these names is read, or raise `LookupError`."""
        return (self._route(names) or self._fallback(names[0])).job_type.hint

    async def prepare(self, item: Item, coordination: Coordination) -> Handler:
        """Give a plain item its typed value, and return its handler.

        Raises:
            LookupError: no handler takes its class.
            ValueError: it does not fit the handler's type.
        """
        plain, access = item.value, coordination._access
        has_tag = type(plain) is dict and type(plain.get(TAG)) is str
        tag = plain[TAG] if has_tag and not is_wrapper(plain) else ""
        if (route := self._route([tag])) is None and tag:
            facts = await access.retry(lambda: access.jobs.facts(self.queue, item.id))
            route = self._route(all_names(tag, JobFacts(*facts[: len(JobFacts._fields)]).renamed))
        handler, job_type = route or self._fallback(tag)
        if has_tag and not tag:
            # A client has put it as a member of a union, and only a union can read that form.
            job_type = _cached_type(handler.hint)
        queue = coordination._queue(self.queue, job_type, None, True)
        item.value = await queue._typed(item.id, plain)
        return handler

    def _route(self, names: Collection[str]) -> _Route | None:
        """Return the route of a class with one of these names, or else of its nearest base."""
        for name in filter(self._routes.__contains__, names):
            return self._routes[name]
        handlers = {it.record.cls: handler for handler, it in self._routes.values() if it.record}
        for route in self._routes.values():
            if cls := route.job_type.subclass_named(names):
                base = next(filter(handlers.__contains__, cls.__mro__))
                return _Route(handlers[base], _cached_type(cls))
        return None

    def _fallback(self, tag: str) -> _Route:
        # A client without types, such as `raft write`, puts a record without its class name.
        if not tag and len(self._routes) == 1:
            return next(iter(self._routes.values()))
        if (route := self._routes.get("")) and route.handler.hint in (Any, object):
            return route
        raise LookupError(
            f"this worker has no handler for {tag or 'plain values'} in the queue {self.queue!r}; "
            "add one, or list a class's former name in `renamed`"
        )


def _types_by_tag(hint: Any) -> dict[str, JobType]:
    """Split a handler's type into its classes of records, and its plain values under ""."""
    # This refuses a union with two classes of one name.
    JobType(hint)
    members = [(each, JobType(each)) for each in _members(hint)]
    plain = [each for each, it in members if not it.record]
    found = {it.record.tag: it for _, it in members if it.record}
    return found | {"": JobType(reduce(or_, plain))} if plain else found


def _members(hint: Any) -> Iterator[Any]:
    """Yield the members of a union, or else the type itself."""
    if get_origin(hint) in (Union, UnionType):
        for each in get_args(hint):
            yield from _members(each)
    elif get_origin(hint) is Annotated:
        yield from _members(get_args(hint)[0])
    elif type(hint).__name__ == "TypeAliasType":
        yield from _members(hint.__value__)
    else:
        yield hint
