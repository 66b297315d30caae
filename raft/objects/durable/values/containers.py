"""Converters for lists, sets, deques, tuples and dicts."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from raft.objects.durable.values.converters import (
    Converter,
    Dumping,
    FormerValue,
    Loading,
    is_wrapper,
    pack,
    plain_of_former,
)
from raft.objects.durable.values.specs import ValueTypeError

ARRAYS: Final = (list, tuple)
"""The classes of a plain array. It is a tuple within the key of a map."""


class Items(Converter):
    """A list, or a tuple of any length."""

    kind = "list"

    def __init__(self, cls: type, item: Converter) -> None:
        self.cls, self.items, self.classes = cls, (item,), (cls, list, tuple)
        self.is_mutable = item.is_mutable or cls not in (tuple, frozenset)
        self.is_hashable = item.is_hashable

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        if type(value) is not self.cls:
            if issubclass(type(value), FormerValue) and not issubclass(type(value), tuple):
                return plain_of_former(self, value, how)
            if not issubclass(type(value), self.classes):
                raise self.type_error(value)
            how.needs_check = True
        (item,) = self.items
        found: list[Any] = []
        try:
            if old and type(old) is list and how.unknown is not None:
                found.extend(how.unknown.items(item, value, how, old))
                return tuple(found)
            for each in value:
                part = each if type(each) is item.exact else item.dump(each, how, None)
                found.append(part)
        except ValueTypeError as error:
            raise error.within(f"[{len(found)}]") from None
        return tuple(found)

    def load(self, plain: Any, how: Loading) -> Any:
        """See `Converter`."""
        if type(plain) not in ARRAYS:
            return self.load_other(plain, how)
        return self._load_all(plain, how, self.cls)

    def _load_all(self, plain: Any, how: Loading, make: Callable[[list[Any]], Any]) -> Any:
        (item,) = self.items
        found: list[Any] = []
        try:
            for each in plain:
                part = each if type(each) is item.exact else item.load(each, how)
                found.append(part)
        except ValueTypeError as error:
            raise error.within(f"[{len(found)}]") from None
        return found if make is list else make(found)


class Set(Items):
    """A set or a frozenset. Its items are sorted, so that an unchanged one keeps its bytes."""

    kind = "set"

    def __init__(self, cls: type, item: Converter) -> None:
        super().__init__(cls, item)
        self.classes = (cls, set, frozenset)

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        found = super().dump(value, how, None)
        # Items that differ, such as two datetimes in one zone, may come back as equal ones.
        how.needs_check |= self.items[0].exact is None
        with suppress(OverflowError, TypeError, ValueError):
            return tuple(sorted(found, key=pack))
        # The encoding of the whole value reports this error with its place.
        return found


class Deque(Items):
    """A deque, which keeps its `maxlen`. A caller may give only its items."""

    kind = "deque"

    def __init__(self, cls: type, item: Converter) -> None:
        super().__init__(cls, item)
        self.classes = (deque,)

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        items = super().dump(value, how, old[-1] if old and type(old) is list else None)
        return value.maxlen, items

    def load(self, plain: Any, how: Loading) -> Any:
        """See `Converter`."""
        match plain:
            case [None | int() as most, [*items]] if most is None or most >= len(items):
                return self._load_all(items, how, partial(deque, maxlen=most))
        return super().load(plain, how) if how.is_input else self.load_other(plain, how)


class Fixed(Converter):
    """A tuple of a fixed length."""

    kind, classes = "tuple", (tuple, list)

    def __init__(self, items: Iterable[Converter]) -> None:
        self.items = tuple(items)
        self.is_mutable = any(each.is_mutable for each in self.items)
        self.is_hashable = all(each.is_hashable for each in self.items)

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        if type(value) is not tuple:
            if not isinstance(value, ARRAYS):
                raise self.type_error(value)
            how.needs_check = True
        self._check_length(value)
        olds = old if type(old) is list and len(old) == len(value) else None
        found: list[Any] = []
        try:
            for item, each in zip(self.items, value, strict=True):
                is_plain = type(each) is item.exact
                found.append(each if is_plain else item.dump(each, how, olds and olds[len(found)]))
        except ValueTypeError as error:
            raise error.within(f"[{len(found)}]") from None
        return tuple(found)

    def load(self, plain: Any, how: Loading) -> Any:
        """See `Converter`."""
        if type(plain) not in ARRAYS:
            return self.load_other(plain, how)
        self._check_length(plain)
        found: list[Any] = []
        try:
            for item, each in zip(self.items, plain, strict=True):
                found.append(each if type(each) is item.exact else item.load(each, how))
        except ValueTypeError as error:
            raise error.within(f"[{len(found)}]") from None
        return tuple(found)

    def _check_length(self, value: Any) -> None:
        if len(value) != len(self.items):
            raise ValueTypeError(f"expected {self.head()}, got {len(value)} items")


class Dict(Converter):
    """A mapping, in its order.

    Attributes:
        make: returns an empty one.
    """

    is_mutable, is_hashable = True, False

    def __init__(self, cls: type, key: Converter, item: Converter) -> None:
        self.cls, self.items, self.classes = cls, (key, item), (cls, dict, Mapping)
        self.kind = "dict" if key.is_hashable else "pairs"
        self._factory = _factory_of(item) if cls is defaultdict else None
        self.make: Callable[[], Any] = partial(cls, self._factory) if self._factory else cls

    def dump(self, value: Any, how: Dumping, old: Any) -> Any:
        """See `Converter`."""
        if type(value) is not self.cls:
            if issubclass(type(value), FormerValue) and not issubclass(type(value), dict):
                return plain_of_former(self, value, how)
            if not isinstance(value, Mapping):
                raise self.type_error(value)
            how.needs_check = True
        if self._factory is not None:
            self._check_factory(getattr(value, "default_factory", None), self._factory)
        (key, item), olds = self.items, old if type(old) is dict else {}
        # Keys that differ may come back as equal ones.
        how.needs_check |= key.exact is None
        try:
            if self.kind == "pairs":
                pairs = value.items()
                return [(key.dump(at, how, None), item.dump(it, how, None)) for at, it in pairs]
            found = {}
            for at, each in value.items():
                at = at if type(at) is key.exact else key.dump(at, how, None)
                found[at] = each if type(each) is item.exact else item.dump(each, how, olds.get(at))
        except ValueTypeError as error:
            raise error.within("[...]") from None
        return found

    def _check_factory(self, given: Callable[[], Any] | None, own: Callable[[], Any]) -> None:
        if given is not None and given is not own and given() != own():
            raise ValueTypeError(
                "this defaultdict would come back with the empty value of its type as its default",
                "use a dict and its get() or setdefault()",
            )

    def load(self, plain: Any, how: Loading) -> Any:
        """See `Converter`."""
        if self.kind == "dict" and type(plain) is dict and not is_wrapper(plain):
            pairs: Any = plain.items()
        elif self.kind == "pairs" and type(plain) in ARRAYS and all(map(_is_pair, plain)):
            pairs = plain
        else:
            return self.load_other(plain, how)
        (key, item), found = self.items, self.make()
        try:
            for at, each in pairs:
                at = at if type(at) is key.exact else self._load_key(at, how)
                found[at] = each if type(each) is item.exact else item.load(each, how)
        except ValueTypeError as error:
            raise error.within("[...]") from None
        if len(found) < len(plain) and how.is_input:
            raise ValueTypeError("two of its keys are equal")
        return found

    def _load_key(self, plain: Any, how: Loading) -> Any:
        try:
            return self.items[0].load(plain, how)
        except ValueTypeError:
            if type(plain) is not str or not (how.is_input or how.is_json):
                raise
            # The keys of a JSON object are strings, so any other key is given as its JSON text.
            with suppress(msgspec.DecodeError):
                return self.items[0].load(how.decode_json(plain), how)
            raise


def _is_pair(plain: Any) -> bool:
    return type(plain) in ARRAYS and len(plain) == 2


def _factory_of(item: Converter) -> Callable[[], Any]:
    """Return the factory of a defaultdict, which follows from the type of its values."""
    factory: Any = item.make if isinstance(item, Dict) else item.classes and item.classes[0]
    with suppress(Exception):
        if item.kind not in ("any", "union"):
            factory()
            return factory  # type: ignore[no-any-return]
    raise ValueTypeError(
        f"the factory of a defaultdict is not stored, and {item.head()} has no empty value",
        "use a dict and its setdefault()",
    )
