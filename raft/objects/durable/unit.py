"""The unit of work: the rows that a command has touched, as ordinary objects.

A row is decoded when it is first read, and encoded again when the command ends. Those whose bytes
differ are the outcome. A row of an immutable type is remembered only if it is assigned. A query
has no unit: each of its reads makes a copy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from raft.errors import CommandError
from raft.objects.durable import keys
from raft.objects.durable.shapes import Misfit, Shape
from raft.objects.durable.store import FIELDS, Store, Write
from raft.objects.durable.values import READ, READING, Compiler, Node, Notes, checked, pack, unpack
from raft.objects.table import MISSING, Table

_PENDING: Final = b""
"""Holds the place of an assigned row in the leader's copy, until the command ends."""
ROW_BYTES: Final = 4 << 20


def bad_value(path: str, error: Exception) -> CommandError:
    """Return the error for a value that cannot be stored or sent."""
    is_safe = isinstance(error, Misfit) or type(error).__module__ == "msgspec"
    return CommandError("bad-value", f"{path}: {error if is_safe else type(error).__name__}")


class Field:
    """A field of the class. If it is no table, it is the row `key` of the table `FIELDS`."""

    def __init__(self, name: str, stored_name: str, types: tuple[Any, ...], make: Compiler) -> None:
        self.name, self.stored_name, self.types = name, stored_name, types
        self.is_table, self.node = len(types) == 2, make.node(types[-1])
        self.table, self.key = (
            (stored_name, b"") if self.is_table else (FIELDS, stored_name.encode())
        )
        self.shape, self.problem, self.initial = self.node.shape(), "", list[Write]()
        self.last: tuple[bytes | None, Any] = None, None
        if self.is_table:
            self.key_node: Node = make.node(types[0])
            self.shape = Shape("table", (self.key_node.shape(), self.shape))
            self.encode_key = keys.encoder(self.shape.items[0])
            self.has_enums = "enum" in str(self.shape.items[0])

    def key_of(self, content: bytes) -> Any:
        """Return a key as the class annotates it."""
        key = keys.decode(content)
        return self.key_node.load(key, READING) if self.has_enums else key

    def decode(self, content: bytes, notes: Notes) -> Any:
        """Return a new object for a stored row."""
        try:
            return self.node.load(unpack(content), notes)
        except Misfit as error:
            text = f"{self.name}: {error}; a newer release may have stored this row"
            raise CommandError("unreadable-row", text) from None


class Row:
    """A row that the command has: its object or `MISSING`, and its bytes before the command."""

    __slots__ = ("is_assigned", "is_exact", "scope", "stored", "value")

    def __init__(self, value: Any, stored: Any, is_assigned: bool, is_exact: bool, scope: int):
        self.value, self.stored, self.scope = value, stored, scope
        self.is_assigned, self.is_exact = is_assigned, is_exact


class Unit:
    """The rows of the running command, over the applied `store` or the leader's copy of it."""

    def __init__(self, store: Store) -> None:
        self.store, self.progress = store, 0
        self.rows: dict[tuple[Field, bytes], Row] | None = None
        self.copies: dict[Field, Any] | None = None
        """The plain fields that the running query has read."""
        self.failure: CommandError | None = None
        self._notes, self._journal = READING, list[tuple[Field, bytes, Row | None, Any]]()
        self._scope, self._scopes, self._watched = 0, 0, list[tuple[Field, Row, Any]]()

    def begin(self) -> None:
        """Begin a command."""
        self.rows, self._journal, self._notes = {}, [], Notes(READ, {})
        self.failure, self._scope, self._watched = None, 0, []

    def read(self, field: Field, key: bytes, content: bytes) -> Any:
        """Return the object of a row that exists."""
        if (rows := self.rows) is None:
            return field.decode(content, READING)
        self.progress += 1
        if (row := rows.get((field, key))) is not None:
            if row.scope < self._scope and field.node.is_mutable:
                row.scope = self._scope
                self._watched.append((field, row, _fingerprint(field, row.value)))
            return row.value
        notes = self._notes
        notes.is_exact = True
        value = field.decode(content, notes)
        if field.node.is_mutable:
            rows[field, key] = Row(value, content, False, notes.is_exact, self._scope)
            if self._scope:
                self._journal.append((field, key, None, content))
        return value

    def write(self, field: Field, key: bytes, value: Any) -> None:
        """Assign a row, or delete it for `MISSING`."""
        if (rows := self.rows) is None:
            raise CommandError("read-only", f"only a command can change {field.name}")
        if field.problem:
            raise CommandError("stored-types", field.problem)
        self.progress += 1
        before = self.store[field.table].exchange(key, value if value is MISSING else _PENDING)[1]
        row = rows.get((field, key))
        rows[field, key] = Row(value, row.stored if row else before, True, False, self._scope)
        self._journal.append((field, key, row, before))

    def get(self, field: Field) -> Any:
        """Return a field that is no table."""
        if field.problem:
            raise CommandError("stored-types", field.problem)
        if (content := self.store[FIELDS].get(field.key)) is MISSING:
            content = field.initial[0][2]
        if content is field.last[0]:
            return field.last[1]
        if self.copies is not None:
            if field not in self.copies:
                self.copies[field] = field.decode(content, READING)
            value = self.copies[field]
        else:
            value = self.read(field, field.key, content)
        if content and not field.node.is_mutable and not self._notes.unknown:
            field.last = content, value
        return value

    def changes(self) -> list[tuple[Field, bytes, Any, bytes | None]]:
        """Encode and check the touched rows. Return field, key, object and bytes of the changed."""
        if self.failure is not None:
            raise self.failure
        found, notes = list[tuple[Field, bytes, Any, bytes | None]](), self._notes
        for (field, key), row in (self.rows or {}).items():
            value, stored, node = row.value, row.stored, field.node
            self.progress += 1
            if value is MISSING:
                found += [(field, key, value, None)] if stored is not MISSING else []
                continue
            try:
                if type(value) is node.exact:
                    content = pack(value)
                else:
                    old = None if row.is_exact or stored is MISSING else unpack(stored)
                    content = pack(node.dump(value, notes, old))
                    if not row.is_assigned and (content == stored or self._is_as_read(field, row)):
                        continue
                    loaded = checked(node, value, unpack(content))
                    if not (field.is_table or node.is_mutable or notes.unknown):
                        field.last = content, loaded
                if len(content) > ROW_BYTES:
                    raise Misfit("a row has at most 4 MiB; keep a large collection in a Table")
            except Exception as error:
                raise bad_value(field.name, error) from error
            if content == stored:
                self.store[field.table].exchange(key, stored)
            else:
                found.append((field, key, value, content))
        return found

    def _is_as_read(self, field: Field, row: Row) -> bool:
        """Return whether a row differs from its bytes only since another release wrote them."""
        if row.is_exact:
            return False
        return _fingerprint(field, row.value) == _fingerprint(
            field, field.decode(row.stored, READING)
        )

    def commit(self, changes: list[tuple[Field, bytes, Any, bytes | None]]) -> list[Write]:
        """End the command, and store its changes."""
        writes = [(field.table, key, content) for field, key, _, content in changes]
        self.store.put(writes)
        self.rows, self._journal, self._notes = None, [], READING
        return writes

    def roll_back(self) -> None:
        """End the command, and drop its changes."""
        self._undo(0)
        self.commit([])

    def _undo(self, count: int) -> None:
        while len(self._journal) > count and self.rows is not None:
            field, key, row, before = self._journal.pop()
            self.store[field.table].exchange(key, before)
            if row is None:
                del self.rows[field, key]
            else:
                self.rows[field, key] = row

    def savepoint(self) -> Callable[[], None]:
        """Begin an inner command, and return a function that undoes it.

        A change to an object that the outer command holds cannot be undone, so that command fails.
        """
        self._scope += 1
        count, watched = len(self._journal), len(self._watched)
        own = self._scope

        def undo() -> None:
            self._undo(count)
            kept = (
                {id(row) for row in (self.rows or {}).values()} if self._watched[watched:] else ()
            )
            for field, row, before in self._watched[watched:]:
                if (
                    id(row) in kept
                    and row.scope >= own
                    and _fingerprint(field, row.value) != before
                ):
                    text = (
                        f"an inner command changed a row of {field.name} in place, and then raised"
                    )
                    self.failure = CommandError("not-undone", text)

        return undo


def _fingerprint(field: Field, value: Any) -> bytes | None:
    try:
        return pack(field.node.dump(value, READING, None))
    except Exception:
        return None


class ServedTable(Table[Any, Any]):
    """A `Table` whose rows are in the store."""

    def __init__(self, unit: Unit, field: Field) -> None:
        self._unit, self._field = unit, field

    @property
    def _rows(self) -> Any:
        if self._field.problem:
            raise CommandError("stored-types", self._field.problem)
        return self._unit.store[self._field.table]

    def _key(self, key: Any) -> bytes:
        try:
            return self._field.encode_key(key)
        except Misfit as error:
            raise bad_value(self._field.name, error) from None

    def __reduce__(self) -> Any:
        return Table, (list(self.range()),)

    def __len__(self) -> int:
        return self._rows.count  # type: ignore[no-any-return]

    def __contains__(self, key: object) -> bool:
        return self._rows.get(self._key(key)) is not MISSING

    def get(self, key: Any, /, default: Any = None) -> Any:
        """See `Table`."""
        content = self._rows.get(at := self._key(key))
        return default if content is MISSING else self._unit.read(self._field, at, content)

    def __getitem__(self, key: Any) -> Any:
        if (value := self.get(key, MISSING)) is MISSING:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Any, value: Any) -> None:
        field, at = self._field, self._key(key)
        if type(key) is not field.key_node.exact:
            try:
                field.key_node.load(keys.decode(at), READING)
            except Misfit as error:
                raise bad_value(f"a key of {field.name}", error) from None
        self._unit.write(field, at, value)

    def __delitem__(self, key: Any) -> None:
        if key not in self:
            raise KeyError(key)
        self._unit.write(self._field, self._key(key), MISSING)

    def __iter__(self) -> Iterator[Any]:
        return (self._field.key_of(key) for key, _ in self._rows.forwards(MISSING))

    def __reversed__(self) -> Iterator[Any]:
        return (self._field.key_of(key) for key, _ in self._rows.backwards(MISSING))

    def clear(self) -> None:
        """See `Table`."""
        for key, _ in self._rows.forwards(MISSING):
            self._unit.write(self._field, key, MISSING)

    def range(self, start: Any = None, end: Any = None, *, reverse: bool = False) -> Iterator[Any]:
        """See `Table`."""
        field, read = self._field, self._unit.read
        low, high = (MISSING if each is None else self._key(each) for each in (start, end))
        for key, row in self._rows.backwards(high) if reverse else self._rows.forwards(low):
            if (start is not None and key < low) if reverse else (end is not None and key >= high):
                return
            yield field.key_of(key), read(field, key, row)

    def starting_with(self, prefix: Any) -> Iterator[Any]:
        """See `Table`."""
        field, begin = self._field, keys.prefix_of(self._key(prefix))
        for key, row in self._rows.forwards(begin):
            if not key.startswith(begin):
                return
            yield field.key_of(key), self._unit.read(field, key, row)
