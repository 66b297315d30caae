"""The values of jobs: a record is stored in its plain form, and a worker names its type."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, get_args

from raft.codec import DEPTH_LIMIT, nests_deeper
from raft.errors import BadCommand, BadConfiguration
from raft.objects.base import ClusterObject
from raft.objects.durable.shapes import Misfit
from raft.objects.durable.values import check, unpack
from raft.objects.durable.values.annotations import node_of
from raft.objects.durable.values.nodes import TAG, Anything, Loading, Node
from raft.objects.durable.values.record_classes import record_class
from raft.objects.durable.values.records import Record

_ANY = Anything()


def _subclasses(cls: type[ClusterObject]) -> Iterator[type[ClusterObject]]:
    for each in cls.__subclasses__():
        yield each
        yield from _subclasses(each)


def _renamed_for(hint: Any) -> dict[str, str]:
    """Return `renamed` of the replicated classes whose modules define or import a job's class.

    So nodes and workers agree on the first names of its fields, as they do for a row.
    """
    found = {at: it for each in get_args(hint) for at, it in _renamed_for(each).items()}
    if isinstance(hint, type) and record_class(hint) is not None:
        home = sys.modules.get(hint.__module__, hint)
        for cls in _subclasses(ClusterObject):
            members = list(getattr(sys.modules.get(cls.__module__), "__dict__", {}).values())
            if cls._renamed and any(each is hint or each is home for each in members):
                found |= cls._renamed
    return found


@lru_cache(maxsize=256)
def _node_of_class(cls: Any) -> Node:
    return _ANY if record_class(cls) is None else node_of(cls, _renamed_for(cls))


def plain_job(value: object, node: Node | None = None) -> Any:
    """Return the plain form of a job that comes back equal, or raise `Misfit`.

    A record names its class, so that a worker can expect a union of them.
    """
    cls: Any = type(value)
    node = node or _node_of_class(cls)
    try:
        content = check.encoded(node, value)
    except Misfit as error:
        if node is _ANY:
            error.remedy = "make the job a record, such as a dataclass, whose fields have types"
        raise
    if nests_deeper(content, DEPTH_LIMIT - 1):
        raise Misfit("it is nested too deeply")
    plain = unpack(content)
    is_record = isinstance(node, Record) and node.described.style != "dict"
    return {**plain, TAG: node.head().tag} if is_record else plain


class JobType:
    """Converts the values of a queue to and from the type that its user has named."""

    def __init__(self, hint: Any) -> None:
        """Raise `BadConfiguration` if values of that type cannot be stored."""
        try:
            self._node = node_of(hint, _renamed_for(hint))
        except Misfit as error:
            raise BadConfiguration(error.at("item_type")) from error

    def plain(self, value: object) -> Any:
        """Return what the queue stores for `value`; raise `BadCommand` if it has another type."""
        try:
            return plain_job(value, self._node)
        except Misfit as error:
            raise BadCommand(error.at("the item")) from error

    def typed(self, plain: Any) -> Any:
        """Return the value of a stored item; raise ValueError if it has another type."""
        # Without an entry in `renamed`, a renamed field would get its default.
        (how := Loading()).refuses_renaming = True
        if isinstance(self._node, Record) and type(plain) is dict and TAG in plain:
            # The class may have another name by now, or in the worker's own code.
            plain = {name: each for name, each in plain.items() if name != TAG}
        try:
            return self._node.load(plain, how)
        except Misfit as error:
            raise ValueError(error.at("value")) from None
