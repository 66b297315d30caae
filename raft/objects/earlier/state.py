"""The fields of a replayed object: their encoding, the undo log, and snapshots.

Each stored value passes through its encoder and decoder, so a running node holds exactly what a
restored one will. While an older schema is in force, a value loses what that schema lacks.

Format:

A snapshot is a sequence of slices (`raft.machines.slices`). The first is `"objects 1"` with the
encoded `[schema, revision, history]`, followed by the names of `State.unreadable_fields` at the
switch from format 1, if any. Each further slice is a field's name with its encoded value, or with
the encoded pair of some keys and their rows. The last one is `["$end"]`.
`raft/objects/earlier/schema.py` has the schema's JSON.
"""

from __future__ import annotations

import decimal
from collections.abc import Callable, Collection, Iterable, Iterator
from copy import copy
from functools import partial
from operator import attrgetter, is_not
from threading import get_ident
from typing import Any, Final, NoReturn, TypeVar

import msgspec
from attrs import Factory, define
from zlib_ng.zlib_ng import crc32

from raft.codec.encoding import encode_msgpack
from raft.errors import BadConfiguration
from raft.machines.slices import packed
from raft.objects.earlier.equal_forms import canonical_form
from raft.objects.earlier.format_1 import InstanceConverter
from raft.objects.earlier.keys import comparable
from raft.objects.earlier.plan import Plan, StateField
from raft.objects.earlier.retired import guard, unusable_fields
from raft.objects.earlier.schema import Schema
from raft.objects.earlier.specs import to_plain
from raft.objects.earlier.values import DECIMALS, BadValue, Converter, Use
from raft.objects.table import MISSING, SortedRows, Storage, Table

FORMAT: Final = "objects 1"
END: Final = "$end"
SLICE_BYTES: Final = 256 << 10
SLICE_ROWS: Final = 200
NO_ROW: Final[tuple[Any, Any, Any]] = (MISSING, None, None)

T = TypeVar("T")
Savepoint = tuple[int, tuple[Any, ...], list[tuple[list[Any], list[Any]]]]
"""The length of the undo log, the values of all fields, and each list among them with a copy."""

_assign: Final = object.__setattr__
_decode_pair: Final = msgspec.msgpack.Decoder(tuple[msgspec.Raw, msgspec.Raw]).decode
_decode_rows: Final = msgspec.msgpack.Decoder(tuple[bytes, ...]).decode


def converters_of(field: StateField, active: Schema, owner: str) -> list[Converter]:
    """Return a list of converters for `field` under the schema `active`.

    It has one for an ordinary field, and two for a table: that of its keys, then that of its rows.
    """
    own = field.field.spec
    spec = active.state.get(field.stored_name, field.field).spec
    kind = Converter if active.format > 1 else InstanceConverter
    specs = zip(own.items, spec.items, strict=True) if field.is_table else [(own, spec)]
    return [
        kind(annotation, f"{owner}.{field.name}", Use.STORED, *pair)
        for annotation, pair in zip(field.types, specs, strict=True)
    ]


class TableStorage(Storage):
    """The rows of a table of a replayed object.

    Attributes:
        is_active: whether the schema in force has the table. If not, its changes are undone.
        has_times: whether its keys have datetimes, some of which MessagePack cannot encode.
        values: the converter of the rows.
    """

    is_replayed = True

    def __init__(self, field: StateField, state: State, plan: Plan) -> None:
        super().__init__()
        self.field, self._state, self._owner = field, state, plan.name
        key_type, key_spec = field.types[0], field.field.spec.items[0]
        self.decode_keys = msgspec.msgpack.Decoder(tuple[key_type, ...]).decode  # type: ignore[valid-type]
        self.has_times = any("time" in each.kind for each in key_spec.walk())
        self._comparable = comparable(key_spec, f"{plan.name}.{field.name}")
        self._ordered_type = {"str": str, "int": int}.get(key_spec.kind)
        self.use_schema(plan.schema)

    def use_schema(self, active: Schema) -> None:
        """Encode keys and rows according to the schema `active` from now on."""
        self.is_active = self.field.stored_name in active.state
        self._checks_keys = active.format > 1
        self.is_format_1 = active.format == 1
        self._keys, self.values = converters_of(self.field, active, self._owner)
        self._uses_default_decimals = self.values.runs_code and active.format > 1
        self._has_text_keys = self.field.types[0] is str and self._keys.is_in_force
        self.decode = self.values.decode  # type: ignore[assignment,method-assign]

    def find(self, key: Any) -> Any:
        """See `Storage`; as in a dict, a key of another type has no row."""
        if type(key) is not self._ordered_type and self._checks_keys:
            try:
                key = self._comparable(key)
            except BadValue:
                return MISSING
        return self.rows.get(key)

    def bound(self, key: Any) -> Any:
        """See `Storage`."""
        is_ordered = type(key) is self._ordered_type or not self._checks_keys
        return key if is_ordered else self._comparable(key)

    def put(self, key: Any, value: Any) -> None:
        """Store or remove a row, and record the previous row in the command's undo log."""
        undo = self._state.undo
        if undo is None:
            raise TypeError(f"{self.field.name} can be changed only by a command")
        if not self.is_active:
            self._state.check_usable(self.field.name)
        if value is MISSING:
            key = self.bound(key)
        elif self._uses_default_decimals:
            key, value = _with_default_decimals(self.encoded, key, value)
        else:
            key, value = self.encoded(key, value)
        key, before = self.rows.exchange(key, value)
        undo.append((self, key, before, value))

    def __deepcopy__(self, memo: object) -> TableStorage:
        """Return a storage with the same rows, which converts values as the copies of 0.1 did."""
        other = copy(self)
        other.rows, other._state = SortedRows(), copy(self._state)
        other._state.undo = None if self._state.undo is None else []
        for key, row in self.rows.forwards(MISSING):
            other.rows.exchange(key, row)
        return other

    def checksum(self, active: Schema, ignores_order: bool = False) -> int:
        """Return a checksum of all keys, and of the `canonical_form` of all rows."""
        spec = active.state[self.field.stored_name].spec.items[1]
        canonical, found = canonical_form(spec, ignores_order), 0
        for key, row in self.rows.forwards(MISSING):
            plain = to_plain(key) if self.has_times else key
            found = crc32(encode_msgpack((plain, canonical(row))), found)
        return found

    def drop_unknown_fields(self) -> None:
        """Remove from each row the fields that the schema in force lacks."""
        if (normal := self.values.normalizer()) is not None:
            for key, row in self.rows.forwards(MISSING):
                if (content := normal(row)) is not row:
                    self.rows.exchange(key, content)

    def encoded(self, key: Any, value: Any) -> tuple[Any, bytes]:
        """Validate a key and a value, and return the stored key and the encoded row.

        The value's conversion is also cached in `State.last_row`.
        """
        if not (self._has_text_keys and type(key) is str and key.isascii()):
            given = self.bound(key)
            key = self._keys.checked(given)[2]
            if key != given or (self.has_times and _is_naive(key)):
                raise ValueError(f"{self.field.name}: the key {given!r} has no place in the order")
        plain, content = self.values.checked_row(value)
        self._state.last_row = value, self.values.rules, plain
        # Copy the bytes, because the encoder's buffer is over-allocated.
        return key, memoryview(content).tobytes()

    def reset(self) -> None:
        """Replace all rows by those of the field's default."""
        self.rows = SortedRows()
        for key, value in self.field.default:
            self.rows.exchange(*self._state.checked_default(self.field, self.encoded, key, value))


def _stored_default(field: StateField) -> Any:
    """Return a field's default; an int for a float is rounded, which a command may not do."""
    spec = field.field.spec
    kinds = {each.kind for each in (spec.items if spec.kind == "union" else (spec,))}
    is_float = type(field.default) is int and "float" in kinds and not kinds & {"int", "enum"}
    return float(field.default) if is_float else field.default


def _is_naive(key: Any) -> bool:
    if isinstance(key, tuple):
        return any(map(_is_naive, key))
    return getattr(key, "tzinfo", True) is None


class State:
    """Manages the fields of one replicated object: it validates, undoes and snapshots changes.

    Attributes:
        undo: while a command runs, the table, key, former row and new row of each change.
        last_row: caches the conversion of the last stored row, in case the command returns it.
        failure: the error with which the running call has to end, even if it has caught it.
        unusable: the names of the fields whose use fails; see the module `retired`.
        thread: the id of the thread that runs that call.
    """

    def __init__(self, plan: Plan, instance: Any) -> None:
        """Take over the fields of `instance`; raise `BadConfiguration` unless they are defaults."""
        self.undo: list[tuple[TableStorage, Any, Any, Any]] | None = None
        self.last_row = NO_ROW
        self.failure: BadValue | None = None
        self.thread = 0
        self._plan, self._instance = plan, instance
        self._scalars = [each for each in plan.fields if not each.is_table]
        self._tables = {
            each.stored_name: TableStorage(each, self, plan)
            for each in plan.fields
            if each.is_table
        }
        self._names = [
            each.name for each in (*self._scalars, *(t.field for t in self._tables.values()))
        ]
        self.unusable: set[str] = set()
        # With two more names the result is a tuple for any number of fields.
        self._read = attrgetter(*self._names, "__class__", "__class__")
        self._converters: dict[str, Converter] = {}
        self._contents: dict[int, tuple[Any, bytes]] = {}
        """By a field's position, a recent value with its bytes."""
        self._active = plan.schema
        self._own_decimals = decimal.getcontext().copy()
        self._needs_own_decimals: set[str] = set()
        """The fields whose defaults are valid only in that context."""
        for each in plan.fields:
            found = getattr(instance, each.name)
            found = list(found.items()) if isinstance(found, Table) else found
            # NaN differs from itself.
            if found != each.default and repr(found) != repr(each.default):
                raise BadConfiguration(f"{plan.name}.{each.name} differs from its default")
        for storage in self._tables.values():
            table = getattr(instance, storage.field.name)
            if table._storage in self._tables.values():
                raise BadConfiguration(
                    f"{plan.name}.{storage.field.name} is the same Table as another field; let its "
                    "factory make a new one. Snapshots of txraft 0.1 have the rows of both fields "
                    "only in the later one"
                )
            table._storage = storage
        self._values = self._read(instance)
        try:
            self.use_schema(plan.schema, resets=True)
        except BadValue as error:
            raise BadConfiguration(f"a default cannot be stored: {error}") from error

    def use_schema(self, active: Schema, resets: bool = False) -> None:
        """Switch to the schema `active`, and reset each field that is not in both schemas.

        If `resets` is true, all fields are reset to their defaults.
        """
        kept = set() if resets else self._active.state.keys() & active.state.keys()
        self._active, self._converters, self._contents = active, {}, {}
        self.unusable = set()
        for each in self._scalars:
            (converter,) = converters_of(each, active, self._plan.name)
            if each.stored_name in active.state:
                self._converters[each.stored_name] = converter
            if each.stored_name not in kept:
                _assign(
                    self._instance,
                    each.name,
                    self.checked_default(each, converter.checked, _stored_default(each))[2],
                )
        for name, storage in self._tables.items():
            storage.use_schema(active)
            if name not in kept:
                storage.reset()
        unusable = unusable_fields(active)
        self.unusable = {each.name for each in self._plan.fields if each.stored_name in unusable}
        for name in self.unusable:
            guard(type(self._instance), name)
        self._values = self._read(self._instance)

    def check_usable(self, name: str) -> None:
        """Fail the running call if the field `name` is retired; see the module `retired`."""
        if name in self.unusable:
            self.fail(
                f"{self._plan.name}.{name} is retired, and the class has a migration, so no method "
                "can use it. To correct a command, raise version, and keep the failing use while "
                "self.active_version is lower"
            )

    def fail(self, message: str) -> NoReturn:
        """Raise `BadValue` for a mistake in the code, and fail the call even if it catches that.

        A loop that skips bad rows would otherwise skip every row, and succeed.
        """
        error = BadValue(message)
        if get_ident() == self.thread:
            self.failure = error
        raise error

    def checked_default(self, field: StateField, check: Callable[..., T], *default: Any) -> T:
        """Call `check` for a default, which may need the decimal context in which it was made."""
        try:
            with decimal.localcontext(DECIMALS if self._active.format > 1 else None):
                return check(*default)
        except Exception:
            self._needs_own_decimals.add(field.stored_name)
            with decimal.localcontext(self._own_decimals):
                return check(*default)

    def put_back_fields(self, values: tuple[Any, ...] | None = None) -> None:
        """Undo assignments to fields since the last command.

        If `values` from a savepoint are given, the fields return to those instead.
        """
        changed = [
            (name, before)
            for name, before in zip(self._names, values or self._values, strict=False)
            if getattr(self._instance, name, MISSING) is not before
        ]
        unusable, self.unusable = self.unusable, set()
        for name, before in changed:
            _assign(self._instance, name, before)
        self.unusable = unusable

    def has_assignments(self) -> bool:
        """Return whether a field was assigned or deleted since the last command."""
        try:
            return any(map(is_not, self._values, self._read(self._instance)))
        except AttributeError:
            if self._active.format == 1:
                raise
            return True

    def savepoint(self) -> Savepoint:
        """Return a savepoint within the running command, for `roll_back`."""
        values = self._read(self._instance)
        # A list that was given for a tuple can change in place until the command commits.
        # Searching inside the values would make each inner command as slow as a commit.
        lists = [(each, each[:]) for each in values if type(each) is list]
        return len(self.undo or ()), values, lists

    def roll_back(self, savepoint: Savepoint | None = None) -> None:
        """Undo the running command, or its part after a savepoint."""
        undo, (kept, values, lists) = self.undo or [], savepoint or (0, self._values, [])
        for each, items in lists:
            each[:] = items
        while len(undo) > kept:
            storage, key, row, _ = undo.pop()
            storage.rows.exchange(key, row)
        if self._active.format == 1:
            # This raises if the command has deleted a field.
            self._read(self._instance)
        self.put_back_fields(values)

    def migrate(self, during: Schema, run: Callable[[], object]) -> bytes:
        """Run a migration under the schema `during`. An error undoes it.

        Returns bytes for the digest: the changed fields, and a checksum of each table that was
        written.
        """
        before, values = self._active, self._values
        leaves = {name: each.rows.frozen() for name, each in self._tables.items()}
        try:
            if before.format < during.format:
                self.drop_unknown_fields()
            self.use_schema(during)
            self.undo = written = _WrittenTables(self, during.retired)
            self.failure, self.thread = None, get_ident()
            try:
                result = run()
            except Exception:
                if self.failure is None:
                    raise
            if self.failure is not None:
                raise self.failure
            if result is not None:
                raise BadValue("it must return None; a coroutine or a generator would not run")
            effects = self.commit()[1]
            tables = sorted(each.field.stored_name for each in written.tables if each.is_active)
            return effects + encode_msgpack(
                [(it, self._tables[it].checksum(during)) for it in tables]
            )
        except BaseException:
            self._values = values
            self.put_back_fields()
            for name, storage in self._tables.items():
                storage.rows = SortedRows.of(*leaves[name])
            self.use_schema(before)
            raise
        finally:
            self.undo = None

    def commit(self, finish: Callable[[], bytes] | None = None) -> tuple[bool, bytes]:
        """Keep the changes of the running command; raise for a bad value.

        Args:
            finish: called as the last step that may raise, and returns further effects.

        Returns:
            Whether a field of the application has changed, and canonical bytes for the new content
            of all that was written.
        """
        instance, effects, is_visible, has_inactive = self._instance, [], False, False
        undo, values = self.undo or [], self._values
        for storage, key, before, row in undo if len(undo) < 2 else _merged(undo):
            if not storage.is_active:
                has_inactive = True
                continue
            is_visible |= not storage.field.is_hidden
            plain = to_plain(key) if storage.has_times else key
            if row is not MISSING:
                effects.append((storage.field.stored_name, plain, storage.values.canonical(row)))
            elif before is not MISSING:
                effects.append((storage.field.stored_name, plain, b""))
        current, is_replaced = self._read(instance), False
        for at, found in enumerate(current):
            if found is not values[at]:
                stored, content = self._checked_field(at, found)
                field = self._scalars[at]
                if stored is not found:
                    is_replaced = True
                    _assign(instance, field.name, stored)
                if content is not None:
                    is_visible |= not field.is_hidden
                    effects.append((field.stored_name, None, content))
        # A command may go through a set, and so write the same rows in another order on each node.
        effects.sort()
        content = encode_msgpack(effects) if effects else b""
        if finish is not None:
            content += finish()
        self._values = self._read(instance) if is_replaced else current
        for storage, key, row, _ in reversed(undo) if has_inactive else ():
            if not storage.is_active:
                storage.rows.exchange(key, row)
        return is_visible, content

    def _checked_field(self, at: int, found: object) -> tuple[Any, bytes | None]:
        """Validate the value `found` that was assigned to field number `at`.

        Returns the value to store, and its encoding if it differs from the previous one, or else
        None.
        """
        before = self._values[at]
        if at >= len(self._scalars):
            kind = TypeError if self._active.format == 1 else BadValue
            raise kind(f"{self._names[at]} cannot be replaced; use its clear() and update()")
        converter = self._converters.get(self._scalars[at].stored_name)
        if converter is None:
            return before, None
        if converter.runs_code and self._active.format > 1:
            _, content, stored = _with_default_decimals(converter.checked, found)
        else:
            _, content, stored = converter.checked(found)
        if self._active.format == 1:
            content = converter.encode(stored)
        known, former = self._contents.get(at, (MISSING, b""))
        self._contents[at] = stored, content
        # Compare bytes, because whether two equal values are one object differs between nodes.
        is_same = content == (former if known is before else converter.encode(before))
        return stored, None if is_same else content

    def snapshot(self, head: list[Any]) -> Iterator[bytes]:
        """Return the slices of a snapshot of the current state."""
        scalars = [
            (each.stored_name, self._converters[each.stored_name], value)
            for each, value in zip(self._scalars, self._values, strict=False)
            if each.stored_name in self._converters
        ]
        tables = {name: each.rows.frozen() for name, each in self._tables.items() if each.is_active}

        def slices() -> Iterator[bytes]:
            yield from packed([FORMAT, encode_msgpack(head)])
            for name, converter, value in scalars:
                yield from packed([name, converter.for_snapshot(value)])
            for name, leaves in tables.items():
                for keys, rows in _batches(*leaves):
                    yield from packed([name, encode_msgpack([to_plain(keys), rows])])
            yield from packed([END])

        return slices()

    def read(self, active: Schema, slices: Iterator[list[Any]]) -> Content:
        """Read a snapshot's slices after the head; raise ValueError if they are truncated."""
        found = Content({name: SortedRows() for name in self._tables if name in active.state})
        fields = {each.stored_name: each for each in self._plan.fields}
        converters = {
            name: converters_of(fields[name], active, self._plan.name)[-1] for name in active.state
        }
        for name, *content in slices:
            if name == END:
                return found
            field, converter, values = fields[name], converters[name], tuple(content)
            if field.is_table:
                keys, encoded = _decode_pair(content[0])
                values = _decode_rows(encoded)
                found.tables[name].extend(self._tables[name].decode_keys(keys), values)
            else:
                found.scalars[field.name] = converter, content[0]
            is_checked = active.format > 1 and name not in found.problems
            problem = _problem(field, converter, values) if is_checked else ""
            if problem or active.format == 1:
                found.decimals[field.name] = self._own_decimals if problem else None
            if problem and name in self._needs_own_decimals:
                problem = _raised(field.name, partial(self._check_in_either, converter), values)
            if problem:
                found.problems[name] = problem
        raise ValueError("the snapshot is cut off")

    def _check_in_either(self, converter: Converter, content: bytes) -> None:
        """Check a stored value in the default decimal context, or else in the application's."""
        try:
            _with_default_decimals(converter.check_stored, content)
        except Exception:
            with decimal.localcontext(self._own_decimals):
                converter.check_stored(content)

    def drop_unknown_fields(self) -> None:
        """Remove the further fields of rows that schema format 1 has stored as a subclass.

        No command could read them. Code that adds a field of the same name would find them in a
        snapshot, but not after a replay of the log.
        """
        for each in self._tables.values():
            if each.is_active:
                each.drop_unknown_fields()

    def decode_fields_again(self) -> None:
        """After a switch, give each valid field the object that a snapshot would yield.

        A record's new field holds its default as it is written, such as 0 for a float. Also, schema
        format 1 ran hooks in the application's decimal context, and a hook may compute an attribute
        that is not stored.
        """
        for each, value in zip(self._scalars, self._values, strict=False):
            if (converter := self._converters.get(each.stored_name)) is None:
                continue
            check = partial(_with_default_decimals, converter.check_stored)
            if not _raised(each.name, check, map(converter.encode, [value])):
                decoded = _with_default_decimals(converter.decode, converter.encode(value))
                _assign(self._instance, each.name, decoded)
        self._values = self._read(self._instance)

    def unreadable_fields(self) -> tuple[str, ...]:
        """Return the stored names of the fields with a value that validators or hooks reject."""
        found = {
            name: _problem(each.field, each.values, (row for _, row in each.rows.forwards(MISSING)))
            for name, each in self._tables.items()
            if each.is_active
        }
        for each, value in zip(self._scalars, self._values, strict=False):
            if (converter := self._converters.get(each.stored_name)) is not None:
                found[each.stored_name] = _problem(each, converter, map(converter.encode, [value]))
        return tuple(sorted(filter(found.get, found)))

    def checksum(self, tolerated: Collection[str]) -> bytes:
        """Return bytes for the digest that represent the whole state, which format 1 has written.

        A field in `tolerated` is left out unless it is a table, because its hook may change it each
        time a node loads a snapshot.
        """
        fields = self._active.state
        found = {
            name: each.checksum(self._active, ignores_order=True)
            for name, each in self._tables.items()
            if each.is_active
        }
        for each, value in zip(self._scalars, self._values, strict=False):
            if (name := each.stored_name) in fields and name not in tolerated:
                content = self._converters[name].encode(value)
                found[name] = crc32(canonical_form(fields[name].spec, ignores_order=True)(content))
        return encode_msgpack(sorted(found.items()))

    def replace(
        self, active: Schema, tables: dict[str, SortedRows], scalars: dict[str, Any]
    ) -> None:
        """Install the content that `read` returned."""
        self.put_back_fields()
        self.use_schema(active, resets=True)
        for name, rows in tables.items():
            self._tables[name].rows = rows
        for name, value in scalars.items():
            _assign(self._instance, name, value)
        self._values = self._read(self._instance)


@define
class Content:
    """The fields in a snapshot.

    Attributes:
        scalars: the converter and the bytes of each field that is not a table.
        problems: by stored name, why this code rejects a value of that field.
        decimals: the decimal context of each field that is not decoded in the default one, because
            it holds a default or a value of schema format 1. None stands for the current context.
    """

    tables: dict[str, SortedRows]
    scalars: dict[str, tuple[Converter, bytes]] = Factory(dict)
    problems: dict[str, str] = Factory(dict)
    decimals: dict[str, decimal.Context | None] = Factory(dict)

    def decoded_fields(self) -> dict[str, Any]:
        """Return the values of the fields that are not tables."""
        return {name: self._decode(name, content) for name, (_, content) in self.scalars.items()}

    def undecodable_field(self) -> str:
        """Return why a validator or hook raises for a field that is not a table, or else ""."""
        for name, (by, content) in self.scalars.items():
            if by.runs_code and (problem := _raised(name, partial(self._decode, name), [content])):
                return problem
        return ""

    def _decode(self, name: str, content: bytes) -> Any:
        with decimal.localcontext(self.decimals.get(name, DECIMALS)):
            return self.scalars[name][0].decode(content)


def _problem(field: StateField, converter: Converter, values: Iterable[bytes]) -> str:
    """Return why validators or hooks reject one of the stored values, or an empty string."""
    check = partial(_with_default_decimals, converter.check_stored)
    return _raised(field.name, check, values if converter.runs_code else ())


def _with_default_decimals(check: Callable[..., T], *value: Any) -> T:
    """Run a value's validators and hooks in a fresh default decimal context.

    They must decide alike when a command stores the value and when a node loads it.
    """
    with decimal.localcontext(DECIMALS):
        return check(*value)


def _raised(name: str, check: Callable[[bytes], object], values: Iterable[bytes]) -> str:
    """Describe the first error of `check` for the values of the field `name`, or return ""."""
    try:
        for each in values:
            check(each)
    except (MemoryError, RecursionError, OSError):
        raise
    except BadValue:
        return f"__post_init__ changes a value that is stored in {name}"
    except Exception as error:
        return f"a value that is stored in {name} raises {type(error).__name__}"
    return ""


class _WrittenTables(list[Any]):
    """Replaces the undo log during a migration, and remembers only which tables were written."""

    def __init__(self, state: State, retired: tuple[str, ...]) -> None:
        self.tables: set[TableStorage] = set()
        self._state, self._retired = state, retired

    def append(self, change: Any) -> None:
        table, _, _, row = change
        if get_ident() != self._state.thread:
            # Concurrent writes corrupt a table, so the migration will fail at its end. Raising now
            # would let it end while other threads still write.
            self._state.failure = BadValue(
                f"another thread changes {table.field.name}; store its results from the migration"
            )
        # Such a table keeps its former type, so a row would lose the fields that it has gained.
        if row is not MISSING and table.field.stored_name in self._retired:
            self._state.fail(
                f"it stores a row in {table.field.name}, which it retires; store it in a new table"
            )
        self.tables.add(table)


def _merged(undo: list[tuple[TableStorage, Any, Any, Any]]) -> list[tuple[Any, Any, Any, Any]]:
    """Reduce the undo log to one `(table, key, first former row, last new row)` for each key."""
    changes: dict[tuple[TableStorage, Any], tuple[Any, Any, Any, Any]] = {}
    for storage, key, before, row in undo:
        first = changes.get((storage, key))
        changes[storage, key] = storage, key, before if first is None else first[2], row
    return list(changes.values())


def _batches(all_keys: list[Any], all_rows: list[Any]) -> Iterator[tuple[list[Any], list[bytes]]]:
    """Yield keys and rows in batches that do not depend on the leaves, releasing each leaf."""
    keys: list[Any] = []
    rows: list[bytes] = []
    size_bytes = 0
    while all_keys:
        for key, row in zip(all_keys.pop(), all_rows.pop(), strict=True):
            keys.append(key)
            rows.append(row)
            size_bytes += len(row) + (len(key) if type(key) in (str, bytes) else 0)
            if size_bytes >= SLICE_BYTES or len(rows) == SLICE_ROWS:
                yield keys, rows
                keys, rows, size_bytes = [], [], 0
    if rows:
        yield keys, rows
