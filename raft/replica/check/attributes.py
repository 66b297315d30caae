"""The attributes of a state machine that may be state. Reading them runs none of its code.

An attribute is state, unless its class names it in `transient_attributes`, or it changes between
commands. Objects of a process are not state: code, loggers, locks, connections and services.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from collections.abc import Set as AbstractSet
from contextlib import suppress
from functools import cached_property, lru_cache, partial
from itertools import chain, islice, repeat
from types import (
    BuiltinFunctionType,
    FunctionType,
    GetSetDescriptorType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Final, TypeVar

from twisted.application.service import IService

from raft.errors import BadConfiguration
from raft.replica.machine import is_built_in

DECLARATION: Final = "transient_attributes"
UNORDERED: Final = "unordered_attributes"
ATOMS: Final = frozenset({type(None), bool, int, float, str, bytes})
CONTAINERS: Final = (dict, list, set, deque, bytearray)

_OF_PROCESS: Final = frozenset(
    "_thread asyncio concurrent contextlib logging multiprocessing opentelemetry prometheus_client "
    "queue raft socket ssl structlog tempfile threading twisted weakref zope "
    "aiohttp aiokafka asyncpg boto3 botocore django fastapi flask http httpcore httpx kafka klein "
    "loguru MySQLdb pika psycopg psycopg2 psycopg_pool pymongo pymysql redis requests sqlalchemy "
    "starlette urllib3".split()
)
"""The packages whose objects belong to a process. The second half is for pools and clients."""

_CODE: Final = (BuiltinFunctionType, FunctionType, MethodType, ModuleType, partial, type)
_HEAP_TYPE: Final = 1 << 9
_IMMUTABLE_TYPE: Final = 1 << 8
_SMALL: Final = 16

_Result = TypeVar("_Result")


def by_class(function: Callable[[Any], _Result]) -> Callable[[Any], _Result]:
    """Cache the results of a function of a class."""
    return lru_cache(maxsize=1024)(function)


@by_class
def is_overlaid(kind: Any) -> bool:
    """Return whether `kind` is the copy-on-write dict, which this layer cannot import."""
    return any(each.__module__ == "raft.machines.overlaid" for each in kind.__mro__)


@by_class
def is_of_process(kind: Any) -> bool:
    """Return whether the objects of a class belong to a process, and not to a state."""
    if issubclass(kind, _CODE) or any(IService in _declared_by(it) for it in kind.__mro__):
        return True
    # An object of Twisted that defines equality, such as a DNS record, is data.
    if kind.__eq__ is not object.__eq__ or is_overlaid(kind):
        return False
    return any(str(it.__module__).partition(".")[0] in _OF_PROCESS for it in kind.__mro__)


def _declared_by(kind: type) -> Any:
    # `implementedBy` would add an attribute to the class.
    return getattr(vars(kind).get("__implemented__"), "__iro__", ())


@by_class
def has_only_fields(kind: Any) -> bool:
    """Return whether all data of the objects of a class is in their attributes."""
    bases = kind.__mro__[:-1]
    is_python = all(it.__flags__ & (_HEAP_TYPE | _IMMUTABLE_TYPE) == _HEAP_TYPE for it in bases)
    has_fields = bool(kind.__dictoffset__ or _slots(kind))
    return (is_python and has_fields) or is_model(kind)


@by_class
def is_record(kind: Any) -> bool:
    """Return whether its attributes describe an object, and not its own way of being pickled."""
    is_default = (kind.__reduce_ex__, kind.__reduce__) == (object.__reduce_ex__, object.__reduce__)
    # The attributes of pandas have caches, and change with a round trip through pickle.
    is_default &= not str(kind.__module__).startswith("pandas")
    return (is_default and has_only_fields(kind)) or is_model(kind)


def is_model(kind: Any) -> bool:
    """Return whether `kind` is a `msgspec.Struct` or a model of pydantic."""
    names = "__struct_fields__", "__pydantic_fields__"
    return any(name in vars(base) for base in kind.__mro__ for name in names)


@by_class
def _slots(kind: Any) -> dict[str, Any]:
    members = (item for each in kind.__mro__ for item in vars(each).items())
    return {at: it for at, it in members if type(it) is MemberDescriptorType and at[:2] != "__"}


@by_class
def _dict_reader(kind: Any) -> Any:
    """Return the built-in descriptor of `__dict__`. A proxy may define its own, which runs code."""
    found = (vars(base).get("__dict__") for base in kind.__mro__)
    return next(
        (it for it in found if type(it) in (GetSetDescriptorType, MemberDescriptorType)), None
    )


def own_fields(instance: Any) -> dict[str, Any]:
    """Return all that is in an object's `__dict__` and slots."""
    kind: Any = type(instance)
    reader = _dict_reader(kind)
    found: dict[str, Any] = dict.copy(reader.__get__(instance)) if reader else {}
    for name, slot in _slots(kind).items():
        with suppress(AttributeError):
            found[name] = slot.__get__(instance)
    return found


@by_class
def _left_out_by(kind: Any) -> frozenset[str]:
    names = {DECLARATION, UNORDERED}
    for base in kind.__mro__:
        if type(declared := vars(base).get(DECLARATION, ())) is not MemberDescriptorType:
            names.update(_names_in(declared, base))
        names.update(at for at, it in vars(base).items() if issubclass(type(it), cached_property))
        if is_built_in(base) and hasattr(base, "restore"):
            names.update(own_fields(base()), vars(base))
    return frozenset(names)


def _names_in(declared: Any, kind: type, declaration: str = DECLARATION) -> Any:
    is_collection = isinstance(declared, list | tuple | AbstractSet)
    if not is_collection or not all(isinstance(name, str) for name in declared):
        raise BadConfiguration(
            f"{declaration} of {kind.__qualname__} is {declared!r}; give a list of the names of "
            'attributes, such as ["cache"]'
        )
    return declared


def left_out(instance: object, own: dict[str, Any]) -> frozenset[str]:
    """Return the attributes that are not state by declaration. `own` are the `own_fields`."""
    kind: Any = type(instance)
    names = _left_out_by(kind)
    return names.union(_names_in(own[DECLARATION], kind)) if DECLARATION in own else names


def fields(instance: object) -> dict[str, Any]:
    """Return an object's own attributes that may be state."""
    names = left_out(instance, own := own_fields(instance))
    return {at: it for at, it in own.items() if at not in names and at[:2] != "__"}


def unordered(machine: object) -> frozenset[str]:
    """Return the attributes in which, by declaration, the order of dicts does not matter."""
    owners = [*map(vars, type(machine).__mro__), own_fields(machine)]
    declared = (each[UNORDERED] for each in owners if UNORDERED in each)
    lists = (each for each in declared if type(each) is not MemberDescriptorType)
    return frozenset(name for each in lists for name in _names_in(each, type(machine), UNORDERED))


class Unset:
    """Stands for a field that one of several objects lacks."""


def field_columns(records: list[Any]) -> dict[str, list[Any]]:
    """Return the `fields` of some objects of one class, with a list of values for each name."""
    kind: Any = type(records[0])
    reader, slots, unset = _dict_reader(kind), _slots(kind), Unset()
    dicts = list(map(reader.__get__, records)) if reader else []
    names = dict.fromkeys(chain(slots, *dicts))
    hidden, found = left_out(records[0], own_fields(records[0])), {}
    for name in (it for it in names if it not in hidden and it[:2] != "__"):
        if name not in slots:
            found[name] = list(map(dict.get, dicts, repeat(name), repeat(unset)))
            continue
        try:
            found[name] = list(map(slots[name].__get__, records))
        except AttributeError:
            found[name] = [own_fields(each).get(name, unset) for each in records]
    return found


def own_classes(machine: object) -> list[type]:
    """Return the application's classes of a state machine, the bases first."""
    return [it for it in reversed(type(machine).__mro__[:-1]) if not is_built_in(it)]


def class_fields(kind: type) -> dict[str, Any]:
    """Return the values in the body of a class, without methods and properties."""
    items = vars(kind).items()
    return {at: it for at, it in items if at[:2] != "__" and not hasattr(type(it), "__get__")}


def attributes(machine: object) -> dict[str, Any]:
    """Return the attributes of a state machine and of its classes that may be state."""
    found = {at: it for kind in own_classes(machine) for at, it in class_fields(kind).items()}
    names = left_out(machine, own_fields(machine))
    return {at: it for at, it in (found | fields(machine)).items() if at not in names}


def container_size(value: object) -> int | None:
    """Return the length of a mutable container, or None for any other value."""
    kind: Any = type(value)
    base: Any = _container_base(kind)
    return None if base is None else int(base.__len__(value))


def without_empty_items(value: Any) -> Any:
    """Return a plain dict without its empty containers. Return any other value as it is."""
    # The truth of an array cannot be asked.
    with suppress(Exception):
        if type(value) is not dict or all(value.values()):
            return value
    filled = {key: it for key, it in value.items() if container_size(it) != 0}
    return filled if len(filled) < len(value) else value


@by_class
def _container_base(kind: Any) -> type | None:
    return next((base for base in CONTAINERS if issubclass(kind, base)), None)


class OutsideChanges:
    """Finds the attributes that change between commands, such as caches and flags.

    It sees a new value or length, and new values within a small dict or an object.

    Attributes:
        names: the attributes found so far.
        looked_up: the dicts that have only gained empty containers, and so may still be state.
    """

    def __init__(self, machine: object) -> None:
        """Begin to watch `machine`."""
        self._machine = machine
        self.names: set[str] = set()
        self.looked_up: set[str] = set()
        self.settle()

    def _now(self) -> dict[str, object]:
        values = own_fields(self._machine).items()
        return {at: it if type(it) in ATOMS else _mark(it) for at, it in values}

    def settle(self) -> None:
        """Accept what commands or a restore have changed."""
        self._marks = self._now()

    def look(self) -> None:
        """Add the attributes to `names` that have changed since `settle`."""
        if (now := self._now()) != (before := self._marks):
            # A list compares by identity first, so NaN equals itself.
            changed = (at for at in now | before if [now.get(at)] != [before.get(at)])
            values = own_fields(self._machine)
            for name in changed:
                is_look_up = _was_looked_up(values.get(name), before.get(name))
                (self.looked_up if is_look_up else self.names).add(name)


def _was_looked_up(value: Any, mark: Any) -> bool:
    """Return whether a dict has only gained empty containers since it had `mark`.

    A query does that to real state with `setdefault(key, [])`, so it is not a sign of a cache.
    """
    if type(value) is not dict or type(mark) is not tuple or mark[0] != id(value):
        return False
    added_count = len(value) - (mark[1] if type(mark[1]) is int else len(mark[1]))
    added = [*islice(reversed(value.values()), max(0, added_count))]
    return bool(added) and all(container_size(each) == 0 for each in added)


def _mark(value: Any) -> object:
    kind: Any = type(value)
    if kind is defaultdict:
        return id(value)  # A query's look-up may lengthen it.
    inner: tuple[object, ...] = ()
    if (size := container_size(value)) is not None:
        if size > _SMALL or not issubclass(kind, dict):
            return id(value), size
        inner = tuple(dict.values(value))
    elif _is_helper(kind):
        # A query may change a field that its class declares as transient.
        inner = tuple(fields(value).values())
    return id(value), [it if type(it) in ATOMS else id(it) for it in inner]


@by_class
def _is_helper(kind: Any) -> bool:
    # A snapshot changes the fields of an `Overlaid`.
    return has_only_fields(kind) and not is_of_process(kind) and not is_overlaid(kind)
