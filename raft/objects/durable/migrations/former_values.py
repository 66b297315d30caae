"""The read-only collections within former rows. Each behaves as its class did in a command."""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NoReturn

from raft.errors import CommandError
from raft.objects.durable.values.converters import Converter, FormerValue

MUTATORS: Final = """append appendleft extend extendleft insert remove pop popleft popitem clear
    sort reverse rotate add discard update subtract setdefault move_to_end difference_update
    intersection_update symmetric_difference_update __setitem__ __delitem__ __iadd__ __isub__
    __imul__ __ior__ __iand__ __ixor__""".split()


def refuse(text: str) -> NoReturn:
    """Fail the migration, because it has used a former value in a way that may be wrong."""
    raise CommandError("bad-command", text)


def read_only(*_: object, **_named: object) -> NoReturn:
    """Refuse a change of a former value."""
    refuse('a former row cannot change; write row | {"field": value}, and return or assign that')


def _read_only_class(cls: Any) -> Any:
    """Return a subclass that cannot change, and whose copies are of the class itself."""

    def parts(self: Any) -> tuple[Any, ...]:
        if cls is defaultdict:
            return self.default_factory, {**self}
        content = dict(self.items()) if issubclass(cls, dict) else [*self]
        return (content, self.maxlen) if cls is deque else (content,)

    def copy(self: Any) -> Any:
        return cls(*parts(self))

    members: dict[str, Any] = {name: read_only for name in MUTATORS if hasattr(cls, name)}
    members |= {"copy": copy, "__copy__": copy, "__reduce_ex__": lambda it, _: (cls, parts(it))}
    members |= {"__repr__": lambda it: repr(copy(it)), "__class__": cls}
    # These operators of the base class would build an instance of the subclass.
    for name in ("__or__", "__ror__") if cls in (OrderedDict, defaultdict) else ():
        members[name] = lambda it, other, name=name: getattr(copy(it), name)(other)
    for name in ("__add__", "__mul__") if cls is deque else ():
        members[name] = lambda it, other, name=name: getattr(copy(it), name)(other)
    if cls is defaultdict:
        # As in a command, a miss adds the key. The stored form of the row does not change.
        members["__missing__"] = lambda it, at: dict.setdefault(
            it, at, frozen(it.default_factory())
        )
    return type(cls.__name__, (cls,), members)


READ_ONLY: Final[dict[str, Any]] = {
    "tuple": tuple,
    "frozenset": frozenset,
    **{
        each.__name__: _read_only_class(each)
        for each in (list, set, deque, dict, defaultdict, OrderedDict, Counter)
    },
}
"""The class of a former collection, by the name of the class that it had."""
FormerList: Final = READ_ONLY["list"]
FormerDict: Final = READ_ONLY["dict"]


def frozen(plain: Any) -> Any:
    """Return a read-only copy of a plain value."""
    if type(plain) is dict:
        return FormerDict((at, frozen(each)) for at, each in plain.items())
    if type(plain) is set:
        return READ_ONLY["set"](plain)
    return FormerList(map(frozen, plain)) if type(plain) is list else plain


def mapping_of(name: str, pairs: Iterable[tuple[Any, Any]]) -> Any:
    """Return a read-only mapping that behaves as the class `name`."""
    found = READ_ONLY[name].__new__(READ_ONLY[name])
    assign = OrderedDict.__setitem__ if name == "OrderedDict" else dict.__setitem__
    for key, each in pairs:
        assign(found, key, each)
    return found


class Unhashed(FormerValue):
    """A former set or dict whose keys refuse to be hashed, so that a look-up compares them all."""

    def __init__(self, pairs: list[tuple[Any, Any]], store: Callable[[Converter], Any]) -> None:
        self._pairs, self._store = pairs, store

    def _raft_plain(self, converter: Converter) -> Any:
        return self._store(converter)

    def __iter__(self) -> Iterator[Any]:
        return self.keys()

    def __len__(self) -> int:
        return len(self._pairs)

    def __getitem__(self, key: object) -> Any:
        for each, value in self._pairs:
            if each == key:
                return value
        return self._refuse()

    def get(self, key: object, default: object = None) -> Any:
        """See `dict`."""
        return next((value for each, value in self._pairs if each == key), default)

    def keys(self) -> Iterator[Any]:
        """See `dict`."""
        return (key for key, _ in self._pairs)

    def values(self) -> Iterator[Any]:
        """See `dict`."""
        return (value for _, value in self._pairs)

    def items(self) -> Iterator[tuple[Any, Any]]:
        """See `dict`."""
        return iter(self._pairs)

    def _refuse(self, *_: object) -> NoReturn:
        refuse(
            "the items or keys of this former set or dict are of a class that has changed; loop "
            "over it, and build a new one"
        )

    __eq__ = __repr__ = __hash__ = __lt__ = __le__ = __gt__ = __ge__ = _refuse
    __or__ = __ror__ = __and__ = __rand__ = __sub__ = __rsub__ = _refuse
    __class__ = property(_refuse)
