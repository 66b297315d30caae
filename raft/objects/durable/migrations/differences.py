"""Compares rows before and after the migrations, to count changes and to find unintended ones.

A row is compared by *columns*. A column is a field at any depth, such as `lines.price`, with its
values in all items of the row's lists. So a list whose items were sorted or filtered has the same
values in each column, or a part of them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from raft.objects.durable.migrations.places import CONTAINERS, RETYPED
from raft.objects.durable.reader.named_fields import Named
from raft.objects.durable.values import marks, pack, unpack
from raft.objects.durable.values.marks import EXTRAS
from raft.objects.durable.values.models import nodes_in
from raft.objects.durable.values.nodes import READING, TAG, VALUE, Dumping, Node, is_wrapper
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.shapes import Misfit
from raft.objects.durable.values.unions import Union
from raft.objects.table import MISSING

VALUE_CHARACTERS: Final = 100
COUNT: Final = "$count"
"""Ends the path of a column that has a zero for each record in a place."""

Path = tuple[str, ...]
"""The names of a column's field and of those around it. The last is `TAG` for a record's class."""


class Column:
    """The values of one field in a row.

    Attributes:
        is_stored: false if the row lacks one of them, or if the field's type has changed.
    """

    __slots__ = ("is_stored", "node", "values")

    def __init__(self) -> None:
        self.values: list[Any] = []
        self.node: Node | None = None
        self.is_stored = True


Columns = defaultdict[Path, Column]


class Difference(NamedTuple):
    """A column of one row that has changed."""

    path: Path
    before: Column
    after: Column

    def name_within(self, table: str, row: Iterable[Difference]) -> str:
        """Return its name for a report, or "" if a column around it in `row` stands for it."""
        *around, name = self.path or ("",)
        if any(it.path == self.path[: len(it.path)] for it in row if it is not self):
            return ""
        if name == COUNT:
            return ""
        if name == TAG:
            return ".".join((table, *around)) if all(self.excess()) else ""
        return ".".join((table, *self.path))

    def is_unnamed(self, named: Named, row: Iterable[Difference]) -> bool:
        """Return whether a stored value has changed although the migration does not say so."""
        name = self.path[-1] if self.path else COUNT
        if name == COUNT or named.has(name) or not self.before.is_stored:
            return False
        lost, made = self.excess()
        if name == TAG and made and all(map(named.has_class, made)):
            return False
        if lost and made:
            return True
        if not (lost or made):
            # The values are in another order, which is intended if their list is named.
            return len(self.path) > 1 and not any(map(named.has, self.path[:-1]))
        return not any(each.has_resized(self.path, named) for each in row)

    def has_resized(self, path: Path, named: Named) -> bool:
        """Return whether this column explains why the one at `path` has more or fewer values."""
        if self.path[-1:] != (COUNT,):
            return not self.before.is_stored and path[: len(self.path)] == self.path
        # A field that is named may be filtered, extended or set to None. So may a whole row.
        place = self.path[:-1]
        return path[: len(place)] == place and (not place or named.has(place[-1]))

    def excess(self) -> tuple[list[Any], list[Any]]:
        """Return the values that only the former row has, and those that only the new one has."""
        before, after = (Counter(map(pack, it.values)) for it in (self.before, self.after))
        return [*map(unpack, before - after)], [*map(unpack, after - before)]

    def shown(self) -> tuple[str, str]:
        """Return a former value and the one that replaces it."""
        node = self.before.node or self.after.node
        if node is not None and any(it.kind.startswith("Secret") for it in nodes_in(node)):
            return "one secret", "another"
        lost, made = self.excess()
        pair = (lost[0], made[0]) if lost and made else (self.before.values, self.after.values)
        before, after = (repr(each)[:VALUE_CHARACTERS] for each in pair)
        return before, after


class Comparing:
    """Compares the rows of one field. Both must have the plain form that `node` reads."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._with_records = {*filter(has_records, nodes_in(node))}

    def columns(self, plain: Any) -> Columns:
        """Return all columns of a row."""
        found: Columns = defaultdict(Column)
        self._add(found, (), self._node, plain)
        return found

    def differences(self, before: Any, after: Any) -> Iterator[Difference]:
        """Yield each column that differs."""
        if isinstance(node := self._node, Record) and before is not RETYPED:
            one: Columns = defaultdict(Column)
            other: Columns = defaultdict(Column)
            # Most fields of most rows are equal, which this finds without a walk through them.
            same = {at for at, it in before.items() if it == after.get(at, MISSING)}
            self._add_fields(one, (), node, before, same)
            self._add_fields(other, (), node, after, same)
        else:
            one, other = self.columns(before), self.columns(after)
        for path in one | other:
            values = one[path].values, other[path].values
            if values[0] != values[1] and not is_rewritten(other[path].node, *values):
                yield Difference(path, one[path], other[path])

    def _add(self, columns: Columns, path: Path, node: Node, plain: Any) -> None:
        member: Node | None = node
        if plain is not RETYPED and isinstance(node, Union) and node in self._with_records:
            member, inner = node.member_of(plain)
            plain = inner if member in self._with_records else plain
        if plain is RETYPED or member is None or member not in self._with_records:
            column = columns[path]
            column.values.append(plain)
            column.node = node
            column.is_stored &= plain is not RETYPED
        elif isinstance(member, Record):
            columns[*path, COUNT].values.append(0)
            if member is not node:
                columns[*path, TAG].values.append(member.cls.__name__)
            self._add_fields(columns, path, member, plain, set())
        elif member.kind in CONTAINERS:
            for item, each in _items_of(member, plain):
                self._add(columns, path, item, each)

    def _add_fields(
        self, columns: Columns, path: Path, node: Record, plain: dict[str, Any], same: set[str]
    ) -> None:
        if EXTRAS in plain:
            plain = node.with_declared_extras(plain)
            for name, each in marks.extras_in(plain).items() if node.allows_extras else ():
                # A model that is rebuilt from a former record takes its tag as an extra field.
                if name != TAG:
                    columns[*path, name].values.append(each)
        for name, stored_name, inner, _ in node.slots:
            if stored_name in same:
                continue
            if stored_name in plain:
                self._add(columns, (*path, name), inner, plain[stored_name])
                continue
            if default := node.first_defaults.get(stored_name):
                self._add(columns, (*path, name), inner, unpack(default))
            columns[*path, name].is_stored = False


def _items_of(node: Node, plain: Any) -> Iterator[tuple[Node, Any]]:
    if is_wrapper(plain):
        plain = plain[VALUE]
    if node.kind == "tuple":
        yield from zip(node.items, plain, strict=True)
    elif node.kind in ("dict", "pairs"):
        for pair in plain.items() if node.kind == "dict" else plain:
            yield from zip(node.items, pair, strict=True)
    else:
        yield from ((node.items[0], it) for it in (plain[1] if node.kind == "deque" else plain))


@lru_cache(1024)
def has_records(node: Node) -> bool:
    """Return whether a value of `node` may have more than one column."""
    return any(each.kind == "record" for each in nodes_in(node))


def is_rewritten(node: Node | None, before: Sequence[Any], after: Sequence[Any]) -> bool:
    """Return whether two columns differ only because another release has written the first."""
    if node is None or len(before) != len(after) or RETYPED in before:
        return False
    return all(pack(_rewritten(node, a)) == pack(b) for a, b in zip(before, after, strict=True))


def as_rewritten(node: Node | None, values: list[Any]) -> list[Any]:
    """Return the values of a column as this release would write them."""
    return values if node is None else [_rewritten(node, each) for each in values]


def _rewritten(node: Node, plain: Any) -> Any:
    try:
        return node.dump(node.load(plain, READING), Dumping(), None)
    except Misfit:
        return plain
