"""The adapter from a `Replicated` object to the interfaces of a state machine.

A command or query is `[name, {argument: plain value}]`. Its outcome must be the same on nodes with
older and newer code, so it depends only on the schema in force, and on no library's error text.
"""

from __future__ import annotations

import decimal
from collections.abc import Collection, Iterator
from typing import Any, Final

import msgspec
from attrs import frozen
from twisted.logger import Logger
from zope.interface import implementer

from raft import interfaces
from raft.errors import CommandError
from raft.interfaces import Context, Value
from raft.machines.slices import unpacked
from raft.objects import changes
from raft.objects.changes import ChangeLog
from raft.objects.methods import Refusal
from raft.objects.plan import Operation, plan_of
from raft.objects.schema import Schema, Signature
from raft.objects.shapes import (
    BYTES,
    PLAIN_ERRORS,
    Shape,
    from_plain,
    projected,
    strict_type,
    to_plain,
)
from raft.objects.state import FORMAT, NO_ROW, Converter, State

_log = Logger()

CHUNK_BYTES: Final = 1 << 20

DECIMALS: Final = decimal.Context(
    prec=28,
    rounding=decimal.ROUND_HALF_EVEN,
    Emin=-999_999,
    Emax=999_999,
    capitals=1,
    clamp=0,
    flags=[],
    traps=[decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow],
)
"""Python's default context. The application may change that of its thread, on one node only."""

_asdict: Final = msgspec.structs.asdict
_convert: Final = msgspec.convert

_REMEDY: Final = "correct the call, or upgrade all nodes first"


@frozen
class _Callable:
    """An operation under the schema in force; `strict` is None if its own struct checks all."""

    operation: Operation
    arguments: Shape
    strict: Any
    result: Converter

    @classmethod
    def of(cls, operation: Operation, active: Signature | None = None) -> _Callable:
        own = operation.arguments.shape
        active = active or Signature(own, operation.result)
        is_flat = sum(each.kind == "record" for each in own.walk()) == 1
        strict = None if is_flat and active.arguments == own else strict_type(active.arguments)
        result = Converter(operation.result_type, operation.result, active.result)
        return cls(operation, active.arguments, strict, result)

    def typed(self, given: Any) -> dict[str, Any]:
        """Return the typed arguments; raise `CommandError` with the name of a wrong one."""
        try:
            if self.strict is not None:
                from_plain(given, self.strict)
            return _asdict(_convert(given, self.operation.arguments.struct, builtin_types=BYTES))
        except PLAIN_ERRORS:
            at = f"{self.operation.stored_name}({self._wrong_argument(given)})"
            raise CommandError("bad-argument", f"{at} does not fit the schema; {_REMEDY}") from None

    def _wrong_argument(self, given: Any) -> str:
        if not isinstance(given, dict):
            return ""
        fields = self.arguments.fields
        for name in sorted({*fields, *map(str, given)}):
            if name not in fields or (name not in given and fields[name].default is msgspec.UNSET):
                return name[:100]
            try:
                if name in given:
                    from_plain(given[name], strict_type(fields[name].shape))
            except PLAIN_ERRORS:
                return name
        return ""


@implementer(
    interfaces.IGradualStateMachine,
    interfaces.IRevivedStateMachine,
    interfaces.ISchemaStateMachine,
    interfaces.IWaitingStateMachine,
)
class ObjectMachine:
    """Runs the commands and queries of one object.

    Attributes:
        plan: of the object's class.
        context: while a command runs; else None.
        active: the schema in force.
    """

    machine_name = "objects"
    machine_version = 1

    def __init__(self, instance: Any) -> None:
        """Take over `instance`; raise `BadConfiguration` if its class cannot be replicated."""
        self.plan = plan = plan_of(type(instance))
        self.schema, self.active_schema = plan.schema.encode(), b""
        self.context: Context | None = None
        self.changes = ChangeLog()
        self._instance = instance
        self._state = State(plan, instance)
        self._stored_names = {each.name: each.stored_name for each in plan.fields}
        operations = plan.operations.values()
        self._queries = {
            each.stored_name: _Callable.of(each) for each in operations if not each.is_command
        }
        self._follow(plan.schema)

    def check_schema(self, schema: bytes) -> None:
        """See `ISchemaStateMachine`."""
        self.plan.abilities.check_replays(Schema.decode(schema), self.plan.name)

    def switch_schema(self, schema: bytes) -> None:
        """See `ISchemaStateMachine`."""
        self._follow(Schema.decode(schema))
        self._state.put_back_fields()
        self._state.follow(self.active, resets=not self.active_schema)
        self.active_schema = schema

    def _follow(self, active: Schema) -> None:
        self.active = active
        self._commands = {
            each.stored_name: _Callable.of(each, active.commands[each.stored_name])
            for each in self.plan.operations.values()
            if each.is_command and each.stored_name in active.commands
        }

    def apply(self, command: Value, context: Context) -> Value:
        """Run a command as a whole or not at all."""
        state, (method, given) = self._state, _named(command, self._commands, "command")
        if state.has_assignments():
            self._undo_assignments()
        self.context, state.undo = context, []
        try:
            result = self._run(method, given)
            keys = state.commit()
        except BaseException:
            state.roll_back()
            raise
        finally:
            self.context = state.undo = None
        if keys:
            self.changes.add(context.index, keys)
        return result

    def query(self, query: Value) -> Value:
        """Answer a query, or tell what has changed."""
        if (position := _position(query)) is not None:
            change = self.changes.since(*position)
            names, keys = self._stored_names, change.keys
            listed = None if keys is None else [(names[name], key) for name, key in keys]
            return [change.revision, self.changes.history, to_plain(listed)]
        method, given = _named(query, self._queries, "query")
        if self._state.has_assignments():
            self._undo_assignments()
        try:
            result = self._run(method, given)
        finally:
            assigned = self._state.has_assignments() and self._state.put_back_fields()
        if assigned:
            raise TypeError(f"the query {method.operation.name} has changed {assigned[0]}")
        return result

    def _run(self, method: _Callable, given: Any) -> Value:
        outer, state = decimal.getcontext(), self._state
        decimal.setcontext(DECIMALS.copy())
        state.last_row = NO_ROW
        try:
            result = method.operation.function(self._instance, **method.typed(given))
            # Many commands return the row that they have stored, and that is checked already.
            row, rules, plain = state.last_row
            if row is not result or rules != method.result.rules:
                plain = method.result.checked(result)[0]
            return plain  # type: ignore[no-any-return]
        except Refusal as refusal:
            raise self._as_error(refusal) from None
        finally:
            decimal.setcontext(outer)

    def _as_error(self, refusal: Refusal) -> CommandError:
        known = self.plan.refusal_type(type(refusal))
        shape = self.active.refusals.get(known.stored_name, known.fields.shape)
        plain = projected(known.plain(refusal), shape)
        from_plain(plain, known.fields.struct)
        # Fields may stand in another order in newer code.
        return CommandError(known.stored_name, msgspec.json.encode(_sorted(plain)).decode())

    def _undo_assignments(self) -> None:
        _log.error(
            "{fields} of {name} was assigned outside a command; that is undone",
            fields=", ".join(self._state.put_back_fields()),
            name=self.plan.name,
        )

    def awaits(self, query: Value) -> Collection[str]:
        """See `IWaitingStateMachine`."""
        revision, history = _position(query) or (-1, 0)
        is_known = history == self.changes.history and revision >= self.changes.revision
        return ("",) if is_known else ()

    def changed(self) -> Collection[str] | None:
        """See `IWaitingStateMachine`."""
        has_news, self.changes.has_news = self.changes.has_news, False
        return ("",) if has_news else ()

    def revived(self, context: Context) -> None:
        """See `IRevivedStateMachine`."""
        self.changes.reset(context.index, context.random.getrandbits(48))

    def snapshot(self) -> Iterator[bytes]:
        """See `IStateMachine`."""
        head = [self.active_schema, self.changes.revision, self.changes.history]
        slices = self._state.snapshot(head)
        return (
            each[at : at + CHUNK_BYTES]
            for each in slices
            for at in range(0, len(each), CHUNK_BYTES)
        )

    def restore(self, chunks: Iterator[bytes]) -> None:
        """See `IStateMachine`."""
        for _ in self.restoring(chunks):
            pass

    def restoring(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """See `IGradualStateMachine`; raise `BadConfiguration` for a schema that does not fit."""
        slices: Iterator[list[Any]] = unpacked(chunks)
        head: list[Any] = next(slices, [None])
        if head[0] != FORMAT:
            raise ValueError("it is no snapshot of a replicated class")
        schema, revision, history = msgspec.msgpack.decode(head[1], type=tuple[bytes, int, int])
        if schema:
            self.check_schema(schema)
        self._state.put_back_fields()
        yield from self._state.clearing()
        self._follow(Schema.decode(schema) if schema else self.plan.schema)
        self.active_schema = schema
        yield from self._state.filling(self.active, slices)
        self.changes.reset(revision, history)


def _named(request: Any, known: dict[str, _Callable], what: str) -> tuple[_Callable, Any]:
    if type(request) is not list or len(request) not in (1, 2) or type(request[0]) is not str:
        raise CommandError("bad-command", 'expected ["name", {"argument": value}]')
    if (method := known.get(request[0])) is None:
        raise CommandError(f"unknown-{what}", f"{request[0][:100]} is not in the schema; {_REMEDY}")
    return method, request[1] if len(request) == 2 else {}


def _position(query: Any) -> tuple[int, int] | None:
    match query:
        case [changes.QUERY, int(revision), int(history)]:
            return revision, history
    return None


def _sorted(plain: Any) -> Any:
    if isinstance(plain, dict):
        return {key: _sorted(plain[key]) for key in sorted(plain, key=repr)}
    return [_sorted(each) for each in plain] if isinstance(plain, list | tuple) else plain
