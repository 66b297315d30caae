"""Sums up a hand-written state machine's data by column, so that two releases can be compared.

A *column* is all that is in one place of the state: its items, or its values of one type. `survey`
says what a place is, and reads the state.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Collection, Iterable
from types import CodeType, FunctionType
from typing import Any, Final

import msgspec

from raft.replica.check.attributes import (
    DECLARATION,
    attributes,
    left_out,
    own_classes,
    own_fields,
)
from raft.replica.check.checksums import Surveys, surveys
from raft.replica.check.rebuilt import is_saved
from raft.replica.check.survey import ITEMS, Survey, has_columns

MOST_NAMED: Final = 3

_TYPE: Final = "|"
"""Separates the place from the type in the name of a column of values."""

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
        blank: the fields that have no data yet, although a later command may fill them.
    """

    by_name: dict[str, Column]
    keys: frozenset[str] = frozenset()
    transient: frozenset[str] = frozenset()
    mentions: dict[str, int] = {}
    blank: frozenset[str] = frozenset()

    def changed_from(self, first: Columns) -> Columns:
        """Empty the columns that are the same in the `first` state, since they may be settings."""
        items = self.by_name.items()
        return self._with({at: _EMPTY if it == first.by_name.get(at) else it for at, it in items})

    def to_store(self, words: Counter[str]) -> Columns:
        """Add the `mentions`, and drop the checksums, which would reveal short values."""
        by_name = {at: Column(it.size, it.has_data) for at, it in self.by_name.items()}
        names = (it[2] or it[3] for it in filter(None, map(_FIELD.fullmatch, by_name)))
        return msgspec.structs.replace(
            self, by_name=by_name, mentions={at: words[at] for at in names}
        )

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


def columns_of(machine: object, keys: Collection[str]) -> Columns:
    """Read the whole state, and return columns that another process can compare with its own."""
    return columns_in(surveys(machine, (), frozenset(keys), is_portable=True), machine, ())


def columns_in(found: Surveys, machine: object, outside: Collection[str]) -> Columns:
    """Return the columns that were `found`. The attributes in `outside` change without commands."""
    transient = {f"self.{name}" for name in (*outside, *_not_stored(machine))}
    transient.update(getattr(machine, DECLARATION, ()))
    by_name: dict[str, Column] = {}
    blank: set[str] = set()
    for name, survey in found.items():
        if survey.is_cyclic:
            # The places within a cycle depend on where the walk enters it.
            transient.add(f"self.{name}")
            continue
        by_name |= _columns(survey)
        blank.update(at for at, it in survey.places.items() if it.is_blank and at in by_name)
        for (place, _), record in survey.records.items():
            transient.update(f"{place}.{each}" for each in _not_stored(record) if place in by_name)
    keys = frozenset(word for each in found.values() for word in each.used_words)
    return Columns(by_name, keys, frozenset(transient), {}, frozenset(blank))


def _columns(survey: Survey) -> dict[str, Column]:
    counts = {at: it.types.total() for at, it in survey.places.items() if has_columns(at)}
    found = dict.fromkeys(counts, _EMPTY)
    for place, count in counts.items():
        if place.endswith(ITEMS):
            found[place] = Column(count, True, survey.places[place].keys % 2**63)
        rows = counts.get(field[1], 0) if (field := _FIELD.fullmatch(place)) else count
        for kind, values in survey.places[place].values.items():
            is_default = not values.is_varied and (values.is_falsy or values.size == rows > 1)
            # A value outside the rows is compared with the first state instead.
            has_data = not is_default or (ITEMS not in place and " " not in place)
            found[place + _TYPE + kind] = Column(values.size, has_data, values.checksum % 2**63)
    return found


def only_saved(found: Columns, machine: object) -> Columns:
    """Empty the columns that no snapshot has, such as those of an index.

    This calls `snapshot` with a damaged state, so the state machine must serve no more.
    """
    filled = (name for name in attributes(machine) if found._has(f"self.{name}", "size"))
    unsaved = [f"self.{name}" for name in filled if not is_saved(machine, name)]
    by_name = {at: _EMPTY if _is_below(at, unsaved) else it for at, it in found.by_name.items()}
    return msgspec.structs.replace(found, by_name=by_name, transient=found.transient.union(unsaved))


def only_saved_blanks(found: Columns, machine: object) -> frozenset[str]:
    """Return the `blank` fields without settings and caches. It damages the state machine too."""
    own, values = own_fields(machine), attributes(machine)
    # A trial would make an attribute of the class an own one, which `vars(self)` then has.
    settings = {at for at in values.keys() - own if type(values[at]) in (bool, tuple, frozenset)}
    names = (name for name in values if f"self.{name}" in found.blank)
    unsaved = (name for name in names if name in settings or not is_saved(machine, name))
    return found.blank - {f"self.{name}" for name in unsaved}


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
    """Return the places that may have data, and that another release, with the `words`, lacks.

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
        if before._has(place, "has_data") or place in before.blank
        if not now._is_transient(place)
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
