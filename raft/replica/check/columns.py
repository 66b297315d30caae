"""Sums up a hand-written state machine's data by column, so that two releases can be compared.

A *place* is a path into the state, such as `self.users[...].phone`, where `[...]` stands for all
items of a container. A *column* is all that is in one place: its items, or its values of one type.
The key of a dict names a place only if it is a word of the application's code, as in
`self.users[...]['phone']`. So no name of a column has any data in it.
"""

from __future__ import annotations

import re
import sys
from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterable
from enum import Enum
from types import CodeType, FunctionType
from typing import Any, Final

import msgspec
from zlib_ng.zlib_ng import crc32

from raft.replica.check.attributes import (
    ATOMS,
    DECLARATION,
    attributes,
    fields,
    is_of_process,
    is_overlaid,
    left_out,
    own_classes,
    own_fields,
)
from raft.replica.check.checksums import checksum, is_record
from raft.replica.check.rebuilt import is_saved

ITEMS: Final = "[...]"
MOST_NAMED: Final = 3

_TYPE: Final = "|"
"""Separates the place from the type in the name of a column of values."""

_DEEPEST: Final = 8
"""Deeper containers count as one value. That bounds the number of columns, and ends any cycle."""

_COLLECTIONS: Final = (list, tuple, deque, set, frozenset)
_WORD: Final = re.compile(r"[\w-]+")
_FIELD: Final = re.compile(r"(.+)(?:\.(\w+)|\['([\w-]+)'\])")


class Column(msgspec.Struct, array_like=True, frozen=True):
    """The summary of one column.

    Attributes:
        size: the number of its items, or of its values other than None.
        has_data: false if it has only one value, which is empty or is in all rows, like a default.
        checksum: covers the values and the keys that lead to them, but no position in a list.
    """

    size: int = 0
    has_data: bool = False
    checksum: int = 0


_EMPTY: Final = Column()


class Columns(msgspec.Struct, frozen=True, omit_defaults=True):
    """The columns of a state.

    Attributes:
        by_name: the columns. A place without any value has an empty one.
        keys: the keys of dicts that name a place.
        transient: the places that are not state, and the names that the state machine declares so.
        mentions: how often the code mentions each field; see `words_of`.
    """

    by_name: dict[str, Column]
    keys: frozenset[str] = frozenset()
    transient: frozenset[str] = frozenset()
    mentions: dict[str, int] = {}

    def changed_from(self, first: Columns) -> Columns:
        """Empty the columns that are the same in the `first` state, since they may be settings."""
        items = self.by_name.items()
        return self._with({at: _EMPTY if it == first.by_name.get(at) else it for at, it in items})

    def to_store(self, words: Counter[str]) -> Columns:
        """Add the `mentions`, and drop the checksums, which would reveal short values."""
        by_name = {at: Column(it.size, it.has_data) for at, it in self.by_name.items()}
        names = (it[2] or it[3] for it in filter(None, map(_FIELD.fullmatch, by_name)))
        return Columns(by_name, self.keys, self.transient, {name: words[name] for name in names})

    def _with(self, by_name: dict[str, Column]) -> Columns:
        return msgspec.structs.replace(self, by_name=by_name)

    def _is_transient(self, name: str) -> bool:
        words = _WORD.findall(name.partition(_TYPE)[0])[1:]
        is_declared = not self.transient.isdisjoint([name, *words])
        return is_declared or _is_below(name, self.transient)

    def _has(self, place: str, quality: str) -> bool:
        """Return whether a column in or below `place` has a size, or has data."""
        below = (it for at, it in self.by_name.items() if _is_below(at, [place]))
        return any(getattr(it, quality) for it in below)

    def _fields_missing_in(self, other: Columns) -> dict[str, str]:
        """Return the name of each field that `other` lacks, although it has the rows, by place."""
        found = filter(None, map(_FIELD.fullmatch, self.by_name.keys() - other.by_name.keys()))
        return {it[0]: it[2] or it[3] for it in found if it[1] == "self" or it[1] in other.by_name}


def columns_of(machine: object, outside: Collection[str], keys: Collection[str]) -> Columns:
    """Read the whole state, except for the attributes that change `outside` of commands."""
    return _Walk(machine, outside, keys).columns()


def saved_columns_of(machine: object, outside: Collection[str], keys: Collection[str]) -> Columns:
    """Like `columns_of`, but empty those that no snapshot has, such as those of an index.

    This calls `snapshot` with a damaged state, so the state machine must serve no more.
    """
    found = columns_of(machine, outside, keys)
    filled = (name for name in attributes(machine) if found._has(f"self.{name}", "size"))
    unsaved = [f"self.{name}" for name in filled if not is_saved(machine, name)]
    by_name = {at: _EMPTY if _is_below(at, unsaved) else it for at, it in found.by_name.items()}
    return Columns(by_name, found.keys, found.transient.union(unsaved))


def _is_below(name: str, places: Iterable[str]) -> bool:
    return name.startswith(tuple(place + each for place in places for each in ".[ " + _TYPE))


def shrunk(before: Columns, now: Columns) -> list[str]:
    """Return the columns that have lost data, in the states of two releases at the same entry.

    If any column has grown, the data may have moved there, and the result is empty.
    """
    if any(it.size > before.by_name.get(at, _EMPTY).size for at, it in now.by_name.items()):
        return []
    pairs = ((at, it, now.by_name.get(at, _EMPTY)) for at, it in before.by_name.items())
    return [
        name
        for name, old, new in pairs
        if old.has_data and (new.size < old.size or not new.has_data)
        if not now._is_transient(name)
    ]


def vanished(before: Columns, now: Columns, words: Counter[str]) -> list[str]:
    """Return the places with data that another release, with the `words`, does not have at all.

    The states may be those of different entries. If there is a new place with values, the data may
    have moved there, and the result is empty.
    """
    # Outside the rows, a new key of a dict is more likely the work of a later command.
    added = (at for at in now._fields_missing_in(before) if ITEMS in at or not at.endswith("]"))
    if any(now._has(place, "size") for place in added):
        return []
    return [
        place
        for place, name in before._fields_missing_in(now).items()
        if before._has(place, "has_data") and not now._is_transient(place)
        # Code that mentions a field as often as before still has it, even if no row has it now.
        if place == f"self.{name}" or words[name] < max(1, before.mentions.get(name, 0))
    ]


def rewritten(before: Columns, now: Columns) -> list[str]:
    """Return the columns that both states have, but with other contents."""
    pairs = ((at, it, now.by_name.get(at, _EMPTY)) for at, it in before.by_name.items())
    return [name for name, old, new in pairs if old.size and new.size and old != new]


def named(columns: Iterable[str]) -> str:
    """Name the outermost places of some columns, for a message."""
    places = {each.partition(_TYPE)[0].removesuffix(ITEMS) for each in columns}
    outermost = (it for it in places if not any(it.startswith(at + ITEMS) for at in places))
    return ", ".join(sorted(outermost)[:MOST_NAMED])


def words_of(machine: object) -> Counter[str]:
    """Count the names and the string literals in the modules of a state machine's classes.

    Those of the functions that they import count too, and of the classes from the same package.
    """
    classes = own_classes(machine)
    packages = {kind.__module__.partition(".")[0] for kind in classes} - sys.stdlib_module_names
    names = (it.__module__ for it in classes if it.__module__.partition(".")[0] in packages)
    modules = map(sys.modules.get, names)
    # The values of a module's variables may be secrets, so only its code counts.
    waiting: list[Any] = [*classes, *(it for each in modules for it in own_fields(each).values())]
    seen, literals = set(), []
    while waiting:
        kind = type(value := waiting.pop())
        if kind is FunctionType:
            literals.append(value.__code__)
        elif kind is staticmethod or kind is classmethod:
            waiting.append(value.__func__)
        elif issubclass(kind, type) and id(value) not in seen:
            seen.add(id(value))
            if value in classes or str(value.__module__).partition(".")[0] in packages:
                waiting += vars(value).values()
                literals += vars(value)
    for each in literals:
        if type(each) is CodeType:
            literals += *each.co_consts, *each.co_names
        elif type(each) in (tuple, frozenset):
            literals += each
    return Counter(each for each in literals if type(each) is str and _WORD.fullmatch(each))


def _not_stored(instance: object) -> set[str]:
    """Return the names that an object declares as transient, or computes as properties."""
    members = (item for kind in type(instance).__mro__ for item in vars(kind).items())
    computed = {name for name, it in members if type(it) is property}
    return computed | left_out(instance, own_fields(instance))


class _Values:
    """The values of one type in one place."""

    __slots__ = ("checksum", "first", "is_falsy", "is_varied", "size")

    def __init__(self, first: str, is_falsy: bool) -> None:
        self.first, self.is_falsy, self.is_varied = first, is_falsy, False
        self.size = self.checksum = 0


class _Walk:
    """Adds each value of a state to its column. A `path` is the checksum of the keys before it."""

    def __init__(self, machine: object, outside: Collection[str], keys: Collection[str]) -> None:
        self._transient = {f"self.{name}" for name in (*outside, *_not_stored(machine))}
        self._transient.update(getattr(machine, DECLARATION, ()))
        self._machine, self._keys, self._used_keys = machine, keys, set[str]()
        self._counts = Counter[str]()
        """How often each place occurs, even with None in it."""
        self._paths = defaultdict[str, int](int)
        self._values: dict[tuple[str, str], _Values] = {}
        self._classes: set[tuple[type, str]] = set()
        self._seen: set[int] = set()
        self._linked: list[object] = []
        for name, value in attributes(machine).items():
            if name not in outside:
                self._add_attribute(name, value)

    def _add_attribute(self, name: str, value: object) -> None:
        self._seen.clear()
        self._add(value, f"self.{name}", 0, 0, False)
        while self._linked:
            record = self._linked.pop()
            self._counts[place := f"self.{name} -> {type(record).__name__}"] += 1
            self._note_class(record, place)
            for field, each in fields(record).items():
                self._add(each, f"{place}.{field}", 0, 1, True)

    def _add(self, value: Any, place: str, path: int, depth: int, is_inner: bool) -> None:
        """Add a value. It `is_inner` if it is within an object."""
        self._counts[place] += 1
        kind: Any = type(value)
        if value is None:
            return
        if kind is str or kind is int or kind is bool:
            self._add_value(repr(value), place, kind.__name__, path, not value)
        elif kind is float:
            self._add_value(checksum(value, None, False), place, "int", path, not value)
        elif value is self._machine or is_of_process(kind):
            return
        elif depth < _DEEPEST and (issubclass(kind, dict) or is_overlaid(kind)):
            items = value if issubclass(kind, dict) else value._content()
            self._add_dict(items, place, path, depth + 1, is_inner)
        elif depth < _DEEPEST and issubclass(kind, _COLLECTIONS):
            place += ITEMS
            for each in value:
                self._add(each, place, path, depth + 1, is_inner)
        elif is_record(kind) and not issubclass(kind, Enum):
            self._add_record(value, place, path, depth + 1, is_inner)
        else:
            text = checksum(value, self._machine, False)
            self._add_value(text, place, kind.__name__, path, kind is bytes and not value)

    def _add_dict(self, items: Any, place: str, path: int, depth: int, is_inner: bool) -> None:
        rows = place + ITEMS
        for key, each in items.items():
            if type(key) is str and key in self._keys:
                self._used_keys.add(key)
                self._add(each, f"{place}['{key}']", path, depth, is_inner)
            else:
                text = repr(key) if type(key) in ATOMS else checksum(key, self._machine, False)
                self._paths[rows] += (inner := crc32(text.encode(errors="replace"), path))
                self._add(each, rows, inner, depth, is_inner)

    def _add_record(self, value: object, place: str, path: int, depth: int, is_inner: bool) -> None:
        own = fields(value)
        self._note_class(value, place)
        if not is_inner or ATOMS.issuperset(map(type, own.values())):
            for field, each in own.items():
                self._add(each, f"{place}.{field}", path, depth, True)
        elif id(value) not in self._seen:
            # Objects may refer to each other, and the path to one depends on the order of visits.
            self._seen.add(id(value))
            self._linked.append(value)

    def _note_class(self, record: object, place: str) -> None:
        if (type(record), place) not in self._classes:
            self._classes.add((type(record), place))
            self._transient.update(f"{place}.{name}" for name in _not_stored(record))

    def _add_value(self, text: str, place: str, kind: str, path: int, is_falsy: bool) -> None:
        if (values := self._values.get((place, kind))) is None:
            values = self._values[place, kind] = _Values(text, is_falsy)
        elif text != values.first:
            values.is_varied = True
        values.size += 1
        # A sum of CRCs could stay the same if two values of equal length swap their keys.
        values.checksum += crc32(text.encode(errors="replace"), path) ** 2

    def columns(self) -> Columns:
        found = dict.fromkeys(self._counts, _EMPTY)
        for place, count in self._counts.items():
            if place.endswith(ITEMS):
                found[place] = Column(count, True, self._paths[place] % 2**63)
        for (place, kind), values in self._values.items():
            field = _FIELD.fullmatch(place)
            rows = self._counts[field[1] if field else place]
            is_default = not values.is_varied and (values.is_falsy or values.size == rows > 1)
            # A value outside the rows is compared with the first state instead.
            has_data = not is_default or (ITEMS not in place and " " not in place)
            found[place + _TYPE + kind] = Column(values.size, has_data, values.checksum % 2**63)
        return Columns(found, frozenset(self._used_keys), frozenset(self._transient))
