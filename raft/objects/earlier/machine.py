"""Replays the commands of a `Replicated` class. A command is `[name, {argument: plain value}]`."""

from __future__ import annotations

import decimal
import inspect
from collections.abc import Callable, Collection, Iterator
from copy import copy, deepcopy
from functools import partial
from threading import get_ident
from typing import Any, Final, NamedTuple

import msgspec
from attrs import frozen

from raft.errors import CommandError, NodeFailed
from raft.interfaces import Context, Value
from raft.internal_interfaces import NO_CALL, NewerState, SwitchFailed
from raft.machines.slices import unpacked
from raft.objects.base import BAD_ARGUMENT
from raft.objects.earlier import format_1
from raft.objects.earlier.attributes import Attributes
from raft.objects.earlier.differences import schema_differences
from raft.objects.earlier.plan import TIMER_FIELDS, Operation, plan_of
from raft.objects.earlier.schema import Schema
from raft.objects.earlier.specs import PLAIN_ERRORS, TypeSpec, from_plain, strict_type
from raft.objects.earlier.state import END, FORMAT, NO_ROW, Content, State
from raft.objects.earlier.values import DECIMALS, BadValue, Converter, Use
from raft.objects.methods import Refusal

_asdict: Final = msgspec.structs.asdict
_convert: Final = msgspec.convert

_REMEDY: Final = "correct the call, or upgrade all nodes first"


@frozen
class _Callable:
    """A command, with the converters for its arguments and result under a schema.

    `strict` is a type that checks the arguments against the schema, or None if the method's own
    argument struct suffices. `has_hooks` says that the result of a command has validators or hooks,
    under schema format 2. `reuses_row` says that a result needs no conversion if it is the row that
    was stored last. A list given for a tuple could have changed since, which format 1 ignores.
    """

    operation: Operation
    arguments: TypeSpec
    strict: Any
    result: Converter
    has_hooks: bool
    reuses_row: bool
    is_format_1: bool
    builtin_types: tuple[type, ...] | None

    @classmethod
    def of(cls, operation: Operation, schema: Schema) -> _Callable:
        """Prepare a command for calls under `schema`."""
        own = operation.arguments.spec
        active, kind, use = schema.commands[operation.stored_name], Converter, Use.RESULT
        is_format_1, strict = schema.format == 1, None
        if is_format_1:
            own, kind = format_1.spec_of(own), format_1.InstanceConverter
        is_flat = sum(each.kind == "record" for each in active.arguments.walk()) == 1
        if not is_flat or active.arguments != own:
            # Unchanged code of 0.1 makes this check only if an argument has a record.
            strict = strict_type(active.arguments, has_tuple_keys=is_flat or not is_format_1)
        path = f"the result of {operation.name}()"
        result = kind(operation.result_type, path, use, operation.result, active.result)
        has_hooks = result.runs_code and schema.format > 1
        may_change = any(each.kind in ("list", "tuple") for each in operation.result.walk())
        reuses_row = not may_change or is_format_1
        flags = has_hooks, reuses_row, is_format_1
        return cls(operation, active.arguments, strict, result, *flags, own.builtin_types())

    def typed(self, given: Any) -> dict[str, Any]:
        """Convert the plain arguments `given` to their annotated types, and return them by name.

        Raises `CommandError`, which names the argument that does not fit.
        """
        try:
            if self.strict is not None:
                from_plain(given, self.strict)
            struct = self.operation.arguments.struct
            return _asdict(_convert(given, struct, builtin_types=self.builtin_types))
        except PLAIN_ERRORS:
            at = f"{self.operation.stored_name}({self._wrong_argument(given)})"
            raise CommandError(BAD_ARGUMENT, f"{at} does not fit the schema; {_REMEDY}") from None

    def checked_result(self, result: object) -> Any:
        """Validate a result, and return its plain form.

        Some nodes omit this for a row that the command has stored, whose hooks ran in the default
        decimal context. So that context must suffice, besides the one that the command has set.
        """
        try:
            return self.result.checked(result)[0]
        except Exception:
            if not self.has_hooks:
                raise
        with decimal.localcontext(DECIMALS):
            return self.result.checked(result)[0]

    def _wrong_argument(self, given: Any) -> str:
        if not isinstance(given, dict):
            return ""
        fields = self.arguments.fields
        for name in sorted({*fields, *map(str, given)}):
            if name not in fields or (name not in given and fields[name].default is msgspec.UNSET):
                return name[:100]
            try:
                if name in given:
                    from_plain(given[name], strict_type(fields[name].spec, not self.is_format_1))
            except PLAIN_ERRORS:
                return name
        return ""


class ObjectMachine:
    """The part of `CoordinatedMachine` that `Replicated` had too.

    Attributes:
        plan: the plan of the object's class.
        context: the context of the running command, or None.
        active: the schema in force.
        is_migrating: whether a migration is running.
        last_exception: the last entry whose code raised something other than a refusal, and what.
    """

    machine_name = "objects"

    def __init__(self, instance: Any) -> None:
        """Take over `instance`; raise `BadConfiguration` if no earlier release could run it."""
        self.plan = plan = plan_of(type(instance))
        self.active_schema = b""
        self.record_effects: Callable[[int, bytes, bool], None] = lambda *_: None
        self.context: Context | None = None
        self.active: Schema = plan.schema
        self.revision = self.history = 0
        self.is_migrating = False
        self.last_exception: tuple[int, BaseException | None] = 0, None
        self._instance = instance
        self._attributes = Attributes(plan, instance)
        self._state = State(plan, instance)
        self._tolerated: tuple[str, ...] = ()
        self._last_refusal: CommandError | None = None
        self._activate_schema(plan.schema)

    def query(self, query: Value) -> Value:
        """Refuse, because no node serves with this engine."""
        raise CommandError("bad-command", NO_CALL)

    # Schemas.

    @property
    def active_format(self) -> int:
        """The format of the schema in force, which snapshots have as their version."""
        return self.active.format if self.active_schema else 1

    def _check_replays(self, stored: Schema) -> None:
        """Raise `NewerState`, which is never the result of a restore, for another class's data."""
        if found := "; ".join(schema_differences(stored, self.plan.abilities)):
            raise NewerState(f"{self.plan.name} cannot replay the stored data: {found}")
        for version, function in self.plan.migrations.items():
            is_deleted = inspect.unwrap(function).__code__.co_names == ("NotImplementedError",)
            if is_deleted and stored.version < version:
                raise NewerState(
                    f"the data has version {stored.version}, and the body of the migration "
                    f"{function.__name__}() is deleted"
                )

    def _check_values(self, head: _Head, content: Content, checks_fields: bool) -> None:
        """Raise `NewerState` if this code's validators or hooks refuse a value in `content`.

        If `checks_fields` is true, a field that cannot be decoded counts even if its value is from
        txraft 0.1.
        """
        # The first schema resets all fields, so the values of a snapshot without one do not matter.
        problem = head.new_problem(content) if head.schema else ""
        if checks_fields and not problem:
            problem = content.undecodable_field()
        if problem:
            raise NewerState(f"{self.plan.name} cannot read the stored data: {problem}")

    def ignores_schema(self, schema: bytes) -> bool:
        """Return whether an entry that switches to `schema` has had no effect.

        txraft 0.1 wrote `Literal[True]` into schemas, and all its nodes stopped there because they
        could not read it. So no command was ever applied under such a schema.
        """
        found = Schema.decode(schema)
        values = (value for spec in found.specs() for value in spec.values)
        return found.format == 1 and any(isinstance(each, bool) for each in values)

    def switch_to(self, schema: bytes, context: Context) -> None:
        """Switch, and run a due migration. If that raises `SwitchFailed`, nothing changes."""
        before, after, is_first = self.active, Schema.decode(schema), not self.active_schema
        self._check_replays(after)
        due = [] if is_first else [each for each in after.migrations if each > before.version]
        self._state.put_back_fields()
        if before.format < after.format and not due:
            self._state.drop_unknown_fields()
        during = msgspec.structs.replace(after, state=before.state | after.state)
        effects = self._migrate(due, during, context) if due else b""
        self._activate_schema(after)
        self._state.use_schema(after, resets=is_first)
        self._attributes.drop_cached()
        self.active_schema = schema
        has_erased = not is_first and not before.state.keys() <= after.state.keys()
        if after.format > 1 and (has_erased or due):
            self.revision = context.index
        if before.format < after.format:
            effects += self._tolerate_stored_values()
        if after.format > 1:
            self._state.decode_fields_again()
        if before.format < after.format and not is_first:
            # The nodes have not compared what the commands under format 1 wrote.
            effects += self._state.checksum(self._tolerated)
        if effects:
            self.record_effects(context.index, effects, True)

    def _tolerate_stored_values(self) -> bytes:
        """Find the fields in which txraft 0.1 left invalid values, and tolerate them.

        Returns the fields' names as bytes, for the digest.
        """
        self._tolerated = self._state.unreadable_fields()
        return " ".join(self._tolerated).encode()

    def _migrate(self, due: list[int], during: Schema, context: Context) -> bytes:
        """Run the one migration in `due` atomically, under the schema `during`.

        Returns bytes that represent its changes, for the digest. Raises `SwitchFailed` if it
        raises.
        """
        (version,), before = due, self.active
        function = self.plan.migrations[version]
        # It sees the `active_version` of its own release, also if that one is left out.
        during = msgspec.structs.replace(during, version=version)
        self._attributes.drop_cached()
        self._activate_schema(during)
        self.context, self.is_migrating = context, True
        try:
            with decimal.localcontext(DECIMALS):
                work = partial(self._attributes.guarding, function, self._instance)
                return self._state.migrate(during, work)
        except BaseException as error:
            self._activate_schema(before)
            is_local = isinstance(error, MemoryError | RecursionError | OSError | NodeFailed)
            if is_local or not isinstance(error, Exception):
                raise
            self.last_exception = context.index, error
            raise SwitchFailed(function.__name__) from error
        finally:
            self.context, self.is_migrating = None, False
            self._attributes.drop_cached()

    def _activate_schema(self, active: Schema) -> None:
        self.active = active
        self._commands = {
            each.stored_name: _Callable.of(each, active)
            for each in self.plan.operations.values()
            if each.stored_name in active.commands
        }
        self._run_command: Callable[[_Callable, Any], Value] = self._run
        if active.format == 1 and self.plan.repaired_cells:
            self._run_command = self._run_without_super
        if active.format == 1 and self._attributes.has_dict:
            self._run_command = partial(self._attributes.noting, self._run_command)
        elif active.format > 1 and self._attributes.needs_guard:
            self._run_command = partial(self._attributes.guarding, self._run)

    # Commands.

    def _finish(self) -> bytes:
        """Do the last step of a command, which may still refuse it; see `State.commit`."""
        raise NotImplementedError

    def _atomically(self, context: Context, work: Callable[..., Value], *words: Any) -> Value:
        state = self._state
        if state.has_assignments():
            state.put_back_fields()
        self.context, state.undo, outer = context, [], decimal.getcontext()
        decimal.setcontext(DECIMALS.copy())
        try:
            result = work(*words)
            if self.active.format == 1:
                decimal.setcontext(outer)
            is_visible, effects = state.commit(self._finish)
        except BaseException as error:
            if not isinstance(error, CommandError):
                self.last_exception = context.index, error
            state.roll_back()
            raise
        finally:
            self.context = state.undo = None
            decimal.setcontext(outer)
        if is_visible:
            self.revision = context.index
        if effects:
            self.record_effects(context.index, effects, self.active.format > 1)
        return result

    def __deepcopy__(self, memo: dict[int, Any]) -> ObjectMachine | None:
        # A deep copy of an object without slots gets here. What a node holds cannot be copied, but
        # the copy must not draw the original's random numbers.
        other = copy(self)
        other.context = deepcopy(self.context, memo)
        return other

    def savepoint(self) -> Callable[[], None]:
        """Begin a command within another one; return a function that undoes it if it raises."""
        if self.is_migrating:
            self._state.fail("a migration cannot call a command, whose body may change later")
        if self.active.format == 1:
            return lambda: None
        savepoint = self._state.savepoint()

        def undo() -> None:
            self._state.roll_back(savepoint)
            self._attributes.drop_cached()

        return undo

    def begin_nested(self, _: object) -> tuple[Callable[[], None], Callable[[], object]]:
        """See `CommandApi`."""
        return self.savepoint(), bool

    def _run(self, method: _Callable, given: Any) -> Value:
        state = self._state
        state.last_row, state.failure, state.thread = NO_ROW, None, get_ident()
        try:
            try:
                result = method.operation.function(self._instance, **method.typed(given))
            except Exception:
                if state.failure is None:
                    raise
            if state.failure is not None:
                raise state.failure
            # Many commands return the row that they have stored, and that is checked already.
            row, rules, plain = state.last_row
            if row is not result or rules != method.result.rules or not method.reuses_row:
                plain = method.checked_result(result)
            return plain  # type: ignore[no-any-return]
        except Refusal as refusal:
            self._last_refusal = error = self._error_for(refusal)
            raise error from None

    def _error_for(self, refusal: Refusal) -> CommandError:
        known = self.plan.refusal_type(type(refusal))
        spec = self.active.refusals.get(known.stored_name, known.fields.spec)
        try:
            detail = known.detail(refusal, spec, self.active.format)
        except BadValue:
            if self.active.format == 1 or known.stored_name in self.active.refusals:
                raise
            # No schema has its fields, so they may fit on other nodes. The digest has its name.
            detail = ""
        return CommandError(known.stored_name, detail)

    def is_refusal(self, error: Exception) -> bool:
        """Return whether `error` is the `CommandError` made from the latest `Refusal` raised."""
        return error is self._last_refusal

    def _run_without_super(self, method: _Callable, given: Any) -> Value:
        return format_1.without_super(self.plan.repaired_cells, lambda: self._run(method, given))

    def revived(self, context: Context) -> None:
        """See `IRevivedStateMachine`."""
        self.revision, self.history = context.index, context.random.getrandbits(48)

    # Snapshots.

    def snapshot(self) -> Iterator[bytes]:
        """See `IStateMachine`."""
        head = [self.active_schema, self.revision, self.history]
        return self._state.snapshot([*head, self._tolerated] if self._tolerated else head)

    def restore(self, chunks: Iterator[bytes]) -> None:
        """See `IStateMachine`; raise `NewerState` for a state that does not fit the class."""
        slices: Iterator[list[Any]] = unpacked(chunks)
        head = _head(slices)
        stored = Schema.decode(head.schema) if head.schema else self.plan.schema
        if not head.schema and self.active.format == 1:
            # txraft 0.1 applied commands right behind such a restore, which must replay alike.
            stored = self.active
        self._check_replays(stored)
        if not head.schema:
            slices = self._current_fields(slices, stored, self.plan.schema.state)
        content = self._state.read(stored, slices)
        # A log of txraft 0.1 may hold a restore that a field's validator refused on all nodes.
        is_old_backup = stored.format == 1 or not head.schema
        may_be_old_log = is_old_backup and (self.active.format == 1 or not self.active_schema)
        self._check_values(head, content, checks_fields=not may_be_old_log)
        scalars = content.decoded_fields()
        self._activate_schema(stored)
        self._state.replace(stored, content.tables, scalars)
        self.active_schema, self._tolerated = head.schema, head.tolerated
        self._attributes.drop_cached()
        self.revision, self.history = head.revision, head.history

    def assume_format_1(self) -> None:
        """Run commands as txraft 0.1 did, if its snapshot was restored and has no schema."""
        if not (self.plan.migrations or self.active_schema):
            self._activate_schema(format_1.schema_of(self.plan.schema.without(TIMER_FIELDS)))
            self._state.use_schema(self.active)

    def _current_fields(
        self, slices: Iterator[list[Any]], stored: Schema, added: Collection[str]
    ) -> Iterator[list[Any]]:
        """Yield the slices of a snapshot without a schema, except those of fields retired since.

        Raises ValueError for a field that is neither in force nor among the `added` ones.
        """
        then = self.active if self.active_schema else self.plan.abilities
        known = {END, *added, *then.state}
        for each in slices:
            if (name := each[0]) not in known:
                raise ValueError(f"the snapshot has the unknown field {name}")
            if name == END or name in stored.state:
                yield each


class _Head(NamedTuple):
    """The beginning of a snapshot; see `raft.objects.earlier.state`."""

    schema: bytes
    revision: int
    history: int
    tolerated: tuple[str, ...] = ()

    def new_problem(self, content: Content) -> str:
        """Return why a validator or hook of the running class rejects a value in `content`, or "".

        The fields in `tolerated` are ignored: they were already invalid when the snapshot was
        written.
        """
        found = (text for name, text in content.problems.items() if name not in self.tolerated)
        return next(found, "")


def _head(slices: Iterator[list[Any]]) -> _Head:
    head: list[Any] = next(slices, [None])
    if len(head) != 2 or head[0] != FORMAT:
        raise ValueError("it is not a snapshot of a replicated class")
    return msgspec.msgpack.decode(head[1], type=_Head)


def named_call(request: Any, known: dict[str, _Callable]) -> tuple[_Callable, Any]:
    """Return the method in `known` that `request` names, and the request's plain arguments.

    Raises `CommandError` if the request is malformed or the name is unknown.
    """
    if type(request) is not list or len(request) not in (1, 2) or type(request[0]) is not str:
        raise CommandError("bad-command", NO_CALL)
    if (method := known.get(request[0])) is None:
        raise CommandError("unknown-command", f"{request[0][:100]} is not in the schema; {_REMEDY}")
    return method, request[1] if len(request) == 2 else {}
