"""Reads a value once, for its checksum, its form and its columns.

A *place* is a path into the state, such as `self.users[...].phone`, where `[...]` stands for all
items of a container. The key of a dict names a place only if it is a word of the application's
code, as in `self.users[...]['phone']`. So no name of a place has any data in it.

The walk takes a batch of values from one place at a time, such as one field of 2048 rows, so that
its loops run in C. It gives each value a *mark*, which is something hashable that stands for the
value's data. A mark never depends on the other values in the batch.

Equal data has the same mark in any form: the order of a set or of a plain dict does not count, a
list equals a tuple, and 5 equals 5.0. The form is recorded by place instead.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from enum import Enum
from functools import partial, reduce
from itertools import chain, compress, islice, repeat
from operator import iadd, is_not, itemgetter, mul, or_, xor
from typing import Any, Final, NamedTuple

from attrs import Factory, define

from raft.replica.check import leaves
from raft.replica.check.attributes import (
    ATOMS,
    Unset,
    by_class,
    field_columns,
    is_of_process,
    is_overlaid,
    is_record,
)
from raft.replica.check.leaves import NONE, SKIPPED, Batch, crc_of, tagged

ITEMS: Final = "[...]"
KEYS: Final = " (a key)"
INSIDE: Final = " (its content)"

DEEPEST_COLUMN: Final = 8
"""A deeper container counts as one value of its column, which bounds the number of columns."""

_DEEPEST_BATCH: Final = 40
"""From this depth on, the walk looks for cycles."""

_BATCH: Final = 2048
_WIDEST_ROW: Final = 64
_SEQUENCES: Final = list, tuple, deque
_SETS: Final = set, frozenset
_FLAT: Final = ATOMS | {Unset}

Pair = tuple[Any, Any] | None
"""The marks of a key and of its item. None if they are not compared."""


@define
class Values:
    """The values of one type in one place. A container or an object with fields is not a value."""

    first: object
    is_falsy: bool
    is_varied: bool = False
    size: int = 0
    checksum: int = 0


@define
class Place:
    """What the walk has met in one place.

    Attributes:
        types: how many objects of each class are there, by the name of the class.
        values: by the name of their type.
        keys: the checksum of the keys that lead there.
        order: the checksum of the order of the dicts that are there.
        notation: the checksum of the precisions of the decimals, and of the time zones.
        is_blank: whether it has only None, zeros, and empty strings and containers.
    """

    types: Counter[str] = Factory(Counter)
    values: dict[str, Values] = Factory(dict)
    keys: int = 0
    order: int = 0
    notation: int = 0
    is_blank: bool = True


def has_columns(place: str) -> bool:
    """Return false for a place within a key, or within something that counts as one value."""
    return " (" not in place


class _At(NamedTuple):
    """The position of the walk.

    Attributes:
        is_inner: whether it is within an object with fields.
        is_shallow: whether it is within an object that gets a turn of its own later.
    """

    place: str
    depth: int = 0
    is_inner: bool = False
    is_shallow: bool = False

    def below(self, step: str) -> _At:
        return _At(self.place + step, self.depth + 1, self.is_inner, self.is_shallow)


class _MayHaveCycle(Exception):
    """A container is within its own batch. Only a walk of one at a time can tell a cycle."""


class Survey:
    """The result of reading one value.

    Attributes:
        checksum: of the data; that of None if the value is left out.
        places: the outer ones first.
        skipped: the class of what was left out, by place: objects of the process, and objects that
            hide their data.
        records: one object of each class with fields in each place.
        used_words: the words that name a place.
        is_cyclic: whether a container is within itself.
    """

    def __init__(
        self,
        value: object,
        place: str = "",
        machine: object = None,
        words: AbstractSet[str] = frozenset(),
        is_portable: bool = False,
    ) -> None:
        """Read `value`, but follow no reference to `machine`.

        If `is_portable`, other processes get the same checksums, and the checksum of a column
        covers all its values with the keys that lead to them. That is slower. Otherwise it covers
        only the first batch, which is enough to tell a column from that of a new state machine.
        """
        self._root, self._machine, self._words = place, machine, words
        self._is_portable = is_portable
        try:
            self._read(value, is_in_batches=True)
        except _MayHaveCycle:
            self._read(value, is_in_batches=False)

    def _read(self, value: object, is_in_batches: bool) -> None:
        self.places = defaultdict[str, Place](Place)
        self.skipped: dict[str, type] = {}
        self.records: dict[tuple[str, type], object] = {}
        self.used_words: set[str] = set()
        self.is_cyclic = self._has_skipped = False
        self._is_in_batches, self._open_ids = is_in_batches, set[int]()
        self._seen = defaultdict[str, dict[int, int]](dict)
        self._kept_alive: Batch = []
        self._waiting = defaultdict[str, Batch](list)
        [mark], linked = self._marks(_At(self._root), [value], self._no_paths(1)), set[int]()
        while self._waiting:
            place, records = self._waiting.popitem()
            for batch in _batches(records):
                marks = self._marks(_At(place), batch, self._no_paths(len(batch)))
                # The mark of any other record is complete where the record occurs.
                linked.update(compress(marks, _have(_is_link, field_columns(batch), len(batch))))
        self.checksum: int = NONE if mark is SKIPPED else hash(mark) + sum(_squares(zip(linked)))

    def _no_paths(self, count: int) -> Batch:
        """A *path* is the checksum of the keys before a value. Only a portable walk has any."""
        return [0] * count if self._is_portable else []

    def _marks(self, at: _At, values: Batch, paths: Batch) -> Batch:
        return _by_group(list(map(type, values)), partial(self._of_type, at), values, paths)

    def _of_type(self, at: _At, kind: Any, values: Batch, paths: Batch) -> Batch:
        if kind is Unset:
            self._has_skipped = True
            return [SKIPPED] * len(values)
        place = self.places[at.place]
        place.types[kind.__name__] += len(values)
        if values[0] is None:
            return [NONE] * len(values)
        if _is_container(kind):
            place.is_blank = place.is_blank and not is_overlaid(kind) and not any(map(len, values))
            if at.depth < DEEPEST_COLUMN or not has_columns(at.place):
                return self._descend(self._containers, at, kind, values, paths)
            marks = self._descend(self._containers, at.below(INSIDE), kind, values, [])
        else:
            place.is_blank = place.is_blank and kind in ATOMS and not any(values)
            if marks := leaves.marks(kind, values, self._is_portable):
                place.notation += leaves.notation(kind, values)
            elif values[0] is self._machine or is_of_process(kind):
                return [self._skip(at, kind)] * len(values)
            elif is_record(kind):
                return self._records(at, values, paths)
            else:
                marks = self._descend(self._contents, at, kind, values, [])
        if has_columns(at.place):
            _add_values(place, kind, values[0], marks, paths)
        return marks

    def _skip(self, at: _At, kind: type) -> object:
        self._has_skipped = True
        # Other objects in the same place must not hide an iterator.
        if at.place not in self.skipped or leaves.is_iterator(kind):
            self.skipped[at.place] = kind
        return SKIPPED

    def _descend(
        self, read: Callable[..., Batch], at: _At, kind: type, values: Batch, paths: Batch
    ) -> Batch:
        """Let `read` return the marks of some values, but end at a cycle."""
        open_ids = self._open_ids
        if self._is_in_batches:
            ids = set(map(id, values)) if at.depth > _DEEPEST_BATCH else set()
            if not ids.isdisjoint(open_ids):
                raise _MayHaveCycle
            open_ids |= ids
            found = read(at, kind, values, paths)
            open_ids -= ids
            return found
        marks: Batch = []
        for number, each in enumerate(values):
            if id(each) in open_ids:
                self.is_cyclic = True
                marks.append("...")
            else:
                open_ids.add(id(each))
                marks += read(at, kind, [each], paths[number : number + 1])
                open_ids.remove(id(each))
        return marks

    # Containers.

    def _containers(self, at: _At, kind: Any, values: Batch, paths: Batch) -> Batch:
        if is_overlaid(kind):
            kind, values = dict, [each._content() for each in values]
        if issubclass(kind, dict):
            return self._dicts(at, kind, values, paths)
        sizes = list(map(len, values))
        if issubclass(kind, _SETS):
            weights = map(self._weights, self._items(at.below(ITEMS), values, sizes, paths))
            return tagged("set", map(sum, _divided(weights, sizes)))
        marks = self._sequences(at, values, sizes, paths)
        if kind is deque:
            return tagged("deque", marks, (each.maxlen or 0 for each in values))
        return marks

    def _weights(self, marks: Batch) -> Batch:
        weights = _squares(zip(marks))
        return (
            list(map(mul, weights, map(is_not, marks, repeat(SKIPPED))))
            if self._has_skipped
            else weights
        )

    def _items(self, at: _At, rows: Batch, sizes: list[int], paths: Batch) -> Iterator[Batch]:
        """Yield the marks of the items of all `rows`, in batches."""
        repeated = chain.from_iterable(map(repeat, paths, sizes))
        for batch in _batches(chain.from_iterable(rows)):
            yield self._marks(at, batch, list(islice(repeated, len(batch))))

    def _sequences(self, at: _At, rows: Batch, sizes: list[int], paths: Batch) -> Batch:
        at = at.below(ITEMS)
        found: Iterable[Iterable[Any]]
        if _is_table(sizes):
            # The items at one position tend to have one type.
            cells: Batch = reduce(iadd, rows, [])
            columns = (self._marks(at, cells[it :: sizes[0]], paths) for it in range(sizes[0]))
            found = zip(*columns, strict=True)
        elif max(sizes) <= _BATCH:
            found = list(map(tuple, _divided(self._items(at, rows, sizes, paths), sizes)))
        else:
            return list(map(_of_sequence, _divided(self._items(at, rows, sizes, paths), sizes)))
        return list(map(_of_sequence if self._has_skipped else hash, found))

    def _dicts(self, at: _At, kind: Any, dicts: Batch, paths: Batch) -> Batch:
        place = self.places[at.place]
        if not issubclass(kind, defaultdict | Counter):
            tag = "ordered" if kind is OrderedDict else "dict"
            return self._of_dicts(at, tag, dicts, paths, place)
        if not all(chain.from_iterable(map(kind.values, dicts))):
            # A look-up alone gives it an empty item, which only the columns count.
            empty = [{key: it for key, it in each.items() if not it} for each in dicts]
            dicts = [{key: it for key, it in each.items() if it} for each in dicts]
            self._of_dicts(at, "", empty, paths, Place())
        return self._of_dicts(at, "default", dicts, paths, place)

    def _of_dicts(self, at: _At, tag: str, dicts: Batch, paths: Batch, place: Place) -> Batch:
        if names := _shared_keys(dicts):
            self.places[at.place + KEYS].types["str"] += len(names) * len(dicts)
            columns = {}
            for name, key in zip(names, leaves.marks(str, names, self._is_portable), strict=True):
                word, items = name if name in self._words else None, map(itemgetter(name), dicts)
                columns[key] = self._at_keys(at, word, list(items), paths, [key] * len(dicts))
            return self._of_table(tag, place, columns, len(dicts))
        sizes = list(map(len, dicts))
        repeated = chain.from_iterable(map(repeat, paths, sizes))
        rows = map(type(dicts[0]).values, dicts)
        batches = (_batches(chain.from_iterable(each)) for each in (dicts, rows))
        pairs = map(partial(self._pairs, at, repeated), *batches)
        return list(map(partial(_of_pairs, tag, place), _divided(pairs, sizes)))

    def _pairs(self, at: _At, paths: Iterator[int], keys: Batch, items: Batch) -> Iterable[Pair]:
        marks = self._marks(at.below(KEYS), keys, [])
        words: Batch = [None]
        if str in map(type, keys) and not self._words.isdisjoint(keys):
            words = [it if type(it) is str and it in self._words else None for it in keys]
        own_paths = list(islice(paths, len(keys)))
        found = _by_group(words, partial(self._at_keys, at), items, own_paths, marks)
        pairs = zip(marks, found, strict=True)
        return _compared(pairs) if self._has_skipped else pairs

    def _of_table(self, tag: str, place: Place, columns: dict[Any, Batch], count: int) -> Batch:
        """Return what `_of_pairs` gives for each row. The keys of `columns` are marks."""
        is_whole = not (self._has_skipped and any(SKIPPED in each for each in columns.values()))
        if is_whole and len(columns) < _WIDEST_ROW:
            place.order += count * hash(tuple(columns))
            keys = list(columns) if tag == "ordered" else sorted(columns, key=hash)
            heads = repeat(_head(tag, keys), count)
            return list(map(hash, zip(heads, *map(columns.__getitem__, keys), strict=True)))
        rows = (zip(columns, row, strict=True) for row in zip(*columns.values(), strict=True))
        return [_of_pairs(tag, place, _compared(each)) for each in rows]

    def _at_keys(self, at: _At, word: str | None, items: Batch, paths: Batch, keys: Batch) -> Batch:
        if word is not None:
            self.used_words.add(word)
            return self._marks(at.below(f"['{word}']"), items, paths)
        paths = list(map(hash, zip(paths, keys, strict=False)))
        if paths or not self.places[at.place + ITEMS].types:
            self.places[at.place + ITEMS].keys += sum(paths or map(hash, keys))
        return self._marks(at.below(ITEMS), items, paths)

    # Objects.

    def _records(self, at: _At, records: Batch, paths: Batch) -> Batch:
        """Objects may refer to each other, so one within another gets a turn of its own later.

        Where it occurs, its values and containers stand for it, but the objects within those count
        only with their own values. So links need no recursion, and the order of the visits does not
        matter.
        """
        self.records[at.place, type(records[0])] = records[0]
        columns = field_columns(records)
        if at.is_shallow:
            for name, column in columns.items():
                if any(map(_is_link, set(map(type, column)))):
                    columns[name] = [... if _is_link(type(each)) else each for each in column]
        elif at.is_inner and any(later := _have(_is_not_flat, columns, len(records))):
            return _by_group(later, partial(self._inner_records, at), records, paths)
        return self._fields(at, columns, paths, len(records))

    def _inner_records(self, at: _At, is_later: bool, records: Batch, paths: Batch) -> Batch:
        if not is_later:
            return self._fields(at, field_columns(records), paths, len(records))
        kind = type(records[0])
        place = f"{self._root} -> {kind.__name__}{'' if has_columns(at.place) else INSIDE}"
        # Many rows may refer to one large object, so it is read only once.
        seen = self._seen[place]
        if new := [*{id(each): each for each in records if id(each) not in seen}.values()]:
            self._waiting[place] += new
            self._kept_alive += new
            # The mark must not depend on the containers through which the walk has come first.
            outer, self._open_ids = self._open_ids, set()
            inside = _At(at.place + INSIDE, is_shallow=True)
            marks = self._fields(inside, field_columns(new), [], len(new))
            seen.update(zip(map(id, new), marks, strict=True))
            self._open_ids = outer
        return list(map(seen.__getitem__, map(id, records)))

    def _fields(self, at: _At, columns: dict[str, Batch], paths: Batch, count: int) -> Batch:
        at = at._replace(is_inner=True)
        marks = {
            crc_of(name): self._marks(at.below(f".{name}"), column, paths)
            for name, column in columns.items()
        }
        return self._of_table("object", Place(), marks, count)

    def _contents(self, at: _At, kind: Any, values: Batch, _: Batch) -> Batch:
        """Read objects of C code, and those that say themselves what their data is."""
        inside = at.below(INSIDE)
        if hasattr(kind, "tolist"):
            # The scalars of numpy have that method too, but no length.
            are_arrays = [getattr(each, "ndim", hasattr(each, "__len__")) for each in values]
            return _by_group(are_arrays, partial(self._arrays, inside), values)
        contents = leaves.contents(kind, values)
        rows = [each or () for each in contents]
        marks = tagged("content", self._sequences(inside, rows, list(map(len, rows)), []))
        pairs = zip(contents, marks, strict=True)
        return [self._skip(at, kind) if content is None else mark for content, mark in pairs]

    def _arrays(self, at: _At, has_length: bool, arrays: Batch) -> Batch:
        if not has_length:
            return self._marks(at, [each.tolist() for each in arrays], [])
        return self._sequences(at, list(map(_in_slices, arrays)), list(map(len, arrays)), [])


def _add_values(place: Place, kind: type, first: object, marks: Batch, paths: Batch) -> None:
    name = "int" if kind is float else kind.__name__
    if (values := place.values.get(name)) is None:
        values = place.values[name] = Values(marks[0], kind in ATOMS and not first)
    values.is_varied = values.is_varied or marks.count(values.first) < len(marks)
    if paths or not values.size:
        values.checksum += sum(_squares(zip(paths or repeat(0), marks, strict=False)))
    values.size += len(marks)


@by_class
def _is_container(kind: Any) -> bool:
    return issubclass(kind, (dict, *_SEQUENCES, *_SETS)) or is_overlaid(kind)


@by_class
def _is_link(kind: Any) -> bool:
    if _is_container(kind):
        return True
    return is_record(kind) and not issubclass(kind, Enum) and not is_of_process(kind)


def _is_not_flat(kind: type) -> bool:
    return kind not in _FLAT


def _have(test: Callable[[Any], bool], columns: dict[str, Batch], count: int) -> list[bool]:
    """Return for each record whether the type of one of its fields passes `test`."""
    found = [False] * count
    for column in columns.values():
        if passing := set(filter(test, set(types := list(map(type, column))))):
            found = list(map(or_, found, map(passing.__contains__, types)))
    return found


def _by_group(labels: Batch, read: Callable[..., Batch], *lists: Batch) -> Batch:
    """Call `read` with each label and its items of the `lists`; return the results in order."""
    if labels.count(labels[0]) == len(labels):
        return read(labels[0], *lists)
    groups = [{label: list[Any]() for label in dict.fromkeys(labels)} for _ in lists]
    for group, items in zip(groups, lists, strict=True):
        deque(map(list.append, map(group.__getitem__, labels), items), maxlen=0)
    results = {at: iter(read(at, *(each[at] for each in groups))) for at in groups[0]}
    return list(map(next, map(results.__getitem__, labels)))


def _batches(values: Iterable[Any]) -> Iterator[Batch]:
    rest = iter(values)
    while batch := list(islice(rest, _BATCH)):
        yield batch


def _divided(batches: Iterable[Iterable[Any]], sizes: list[int]) -> Iterator[Iterator[Any]]:
    """Divide the items of the batches into rows of the given sizes. Read each row to its end."""
    return map(islice, repeat(chain.from_iterable(batches)), sizes)


def _is_table(sizes: list[int]) -> bool:
    """Return whether there are many short rows of one size, which are best read by column."""
    return 0 < sizes[0] < min(len(sizes), _WIDEST_ROW) and sizes.count(sizes[0]) == len(sizes)


def _shared_keys(dicts: Batch) -> Batch:
    """Return the keys of many small dicts that have the same strings in one order, or nothing."""
    if not _is_table([len(dicts[0])] * len(dicts)) or set(map(type, dicts[0])) != {str}:
        return []
    # No dict has a key twice, so equal lists mean that each dict has all the keys.
    wanted = (names := list(dicts[0])) * len(dicts)
    return names if list(islice(chain.from_iterable(dicts), len(wanted) + 1)) == wanted else []


def _of_sequence(marks: Iterable[Any]) -> int:
    """Hash a sequence in little memory. A short one gets the hash of its tuple."""
    found = [hash(tuple(each)) for each in _batches(filter(partial(is_not, SKIPPED), marks))]
    return found[0] if len(found) == 1 else hash(tuple(found))


def _compared(pairs: Iterable[Any]) -> list[Pair]:
    """Replace each pair that has an object of the process by None."""
    return [None if SKIPPED in each else each for each in pairs]


def _of_pairs(tag: str, place: Place, pairs: Iterable[Pair]) -> int:
    """Return the mark of one dict or object, and add the order of its keys to `place`."""
    first = list(islice(rest := filter(None, pairs), _WIDEST_ROW))
    if len(first) < _WIDEST_ROW:
        place.order += hash(tuple(map(itemgetter(0), first)))
        if tag != "ordered":
            # Keys that are objects may have equal marks.
            first.sort(key=lambda pair: (hash(pair[0]), hash(pair)))
        return hash((_head(tag, map(itemgetter(0), first)), *map(itemgetter(1), first)))
    size = mixed = order = 0
    for batch in _batches(map(hash, chain(first, rest))):
        size, mixed, order = size + len(batch), reduce(xor, batch, mixed), hash((order, *batch))
    place.order += order
    return hash((crc_of(tag), size, order if tag == "ordered" else mixed))


def _head(tag: str, keys: Iterable[Any]) -> int:
    # A number of up to 30 bits is quicker to hash again.
    return hash((crc_of(tag), *keys)) >> 34


def _in_slices(array: Sequence[Any]) -> Iterator[Any]:
    for start in range(0, len(array), _BATCH):
        yield from array[start : start + _BATCH].tolist()  # type: ignore[attr-defined]


def _squares(rows: Iterable[Any]) -> Batch:
    """Return numbers to sum up. In a sum of plain hashes, two values could swap their keys."""
    hashes = list(map(hash, rows))
    return list(map(mul, hashes, hashes))
