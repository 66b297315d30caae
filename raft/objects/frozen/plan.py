"""The analysis of a replicated class's annotations into a `Plan`, for nodes and proxies."""

from __future__ import annotations

import inspect
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from types import CellType
from typing import Annotated, Any, Final, get_args, get_origin

import attrs
from attrs import frozen
from msgspec import NODEFAULT
from msgspec import inspect as types

from raft.errors import BadConfiguration, CommandError
from raft.objects.base import RESERVED
from raft.objects.frozen.calls import Call, CallEncoder, result_decoder
from raft.objects.frozen.lossy_types import warn_of_lossy_types
from raft.objects.frozen.refusals import RefusalType, refusals_of
from raft.objects.frozen.schema import FORMAT, Schema, Signature
from raft.objects.frozen.shapes import (
    PLAIN_ERRORS,
    Field,
    Record,
    Shape,
    constant,
    field_of,
    from_plain,
    hints_of,
    record_of,
    shape_of,
)
from raft.objects.frozen.values import parts_of
from raft.objects.methods import Method, OnlyForDurable, Refusal, subclasses
from raft.objects.migrations import migrations_of
from raft.objects.table import Table

_UNORDERED: Final = frozenset({"None", "record", "union"})

_planning: Final = threading.RLock()
"""The analysis iterates over the attributes of a class, so no other thread may add its plan."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_planning.acquire,
        after_in_parent=_planning.release,
        after_in_child=_planning.release,
    )


@frozen
class Operation:
    """A command or a query.

    Attributes:
        name: in the code.
        stored_name: in the log and on the wire.
    """

    name: str
    stored_name: str
    is_command: bool
    function: Any
    arguments: Record
    result_type: Any
    result: Shape
    encoder: CallEncoder
    decode_result: Callable[[object], Any]

    @property
    def call(self) -> Callable[[tuple[object, ...], Mapping[str, object], bool], Call]:
        """See `PlannedMethod`."""
        return self.encoder.call


@frozen
class StateField:
    """A field of the class. `types` has its annotation, or for a table those of key and value."""

    name: str
    stored_name: str
    types: tuple[Any, ...]
    field: Field
    default: Any
    is_hidden: bool
    """Whether this is one of txraft's internal fields, which no `Change` reports."""

    @property
    def is_table(self) -> bool:
        """Whether it is a `Table`."""
        return self.field.shape.kind == "table"


@frozen
class Plan:
    """The description of one replicated class, from which nodes run it and proxies call it.

    Attributes:
        operations: the commands and queries, by their names in the code.
        refusals: the refusal types, by their stored names.
        abilities: the schema of everything that the code has, including what is retired.
        schema: the schema that this code wants to activate, without what is retired.
        repaired_cells: see `Method`.
        migrations: the migration methods, ordered by version.
    """

    name: str
    fields: tuple[StateField, ...]
    operations: Mapping[str, Operation]
    refusals: Mapping[str, RefusalType]
    abilities: Schema
    schema: Schema
    repaired_cells: tuple[tuple[CellType, type], ...]
    migrations: Mapping[int, Any]

    @property
    def field_names(self) -> frozenset[str]:
        """See `ClassPlan`."""
        return frozenset(each.name for each in self.fields if not each.name.startswith("_raft_"))

    def refusal_type(self, kind: type[Refusal]) -> RefusalType:
        """Return the `RefusalType` for the class `kind`, even if the schema does not list it."""
        known = (each for each in self.refusals.values() if each.kind is kind)
        return next(known, None) or RefusalType.of(kind, kind.__name__)

    def changed_keys(self, keys: Iterable[Any]) -> tuple[tuple[str, Any], ...]:
        """See `ClassPlan`."""
        fields = {each.stored_name: each for each in self.fields}
        return tuple(
            (field.name, from_plain(key, field.types[0]) if field.is_table else None)
            for name, key in keys
            if (field := fields.get(name)) is not None
        )

    def typed(self, error: CommandError) -> Exception:
        """Return the `Refusal` that a node encoded in `error`, or else `error` itself."""
        known = self.refusals.get(error.reason)
        try:
            if known is None:
                named = [kind for kind in subclasses() if kind.__name__ == error.reason]
                # Several classes may each nest a refusal of this name.
                named.sort(key=lambda kind: kind.__qualname__ == f"{self.name}.{error.reason}")
                known = self.refusal_type(named[-1]) if named else None
            return error if known is None else known.made(error.detail)
        except (*PLAIN_ERRORS, BadConfiguration):
            return error


def plan_of(kind: Any) -> Plan:
    """Analyse a `Replicated` subclass, and return its fields, methods and refusals as a `Plan`.

    Raises `BadConfiguration`, with the remedy, if the class cannot be replicated.
    """
    if "_class_plan" not in vars(kind):
        with _planning:
            kind._class_plan = vars(kind).get("_class_plan") or _plan(kind)
    plan: Plan = kind._class_plan
    return plan


def _refuse_declarations(kind: Any) -> None:
    """Refuse indexes and schedules, unless this engine only serves a `Durable` class for now."""
    for name, each in () if hasattr(kind, "_raft_indexes") else inspect.getmembers_static(kind):
        is_scheduled = issubclass(type(each), Method) and each.recurrence is not None
        if is_scheduled or issubclass(type(each), OnlyForDurable):
            raise BadConfiguration(
                f"{kind.__name__}.{name}: indexes and schedules need the base class Durable; first "
                "deploy a release that changes only the base class"
            )


def _plan(kind: Any) -> Plan:
    _refuse_declarations(kind)
    name, renamed = kind.__name__, kind._renamed
    for each in ("_renamed", "_retired", "_version"):
        if inspect.ismemberdescriptor(getattr(kind, each)):
            raise BadConfiguration(f"{name}.{each}: this name is reserved; choose another one")
    hidden = _state_fields(kind._raft_hidden, {}) if kind._raft_hidden else ()
    fields = (*hidden, *_state_fields(kind, renamed))
    methods = inspect.getmembers(kind, lambda each: isinstance(each, Method))
    operations = {at: _operation(kind, at, method) for at, method in methods}
    refusals = [
        RefusalType.of(each, renamed.get(each.__name__, each.__name__))
        for each in refusals_of(kind)
    ]
    for known in refusals:
        _check_defaults(known.fields.struct, known.kind.__name__)
    stored = {each.kind.__name__: each.stored_name for each in refusals}
    stored |= {each.name: each.stored_name for each in fields}
    stored |= {each.name: each.stored_name for each in operations.values()}
    _check_names(kind, stored)
    warn_of_lossy_types(kind, _annotations(name, fields, operations.values()))
    migrations = migrations_of(kind)
    abilities = Schema(
        FORMAT,
        kind._version,
        {each.stored_name: each.field for each in fields},
        {
            each.stored_name: Signature(each.arguments.shape, each.result)
            for each in operations.values()
            if each.is_command
        },
        {each.stored_name: each.fields.shape for each in refusals},
        tuple(migrations),
    )
    schema = abilities.without(frozenset(stored[each] for each in kind._retired))
    by_name = {each.stored_name: each for each in refusals}
    inherited = (each for base in kind.__mro__ for each in vars(base).values())
    cells = [cell for each in inherited if isinstance(each, Method) for cell in each.repaired_cells]
    return Plan(name, fields, operations, by_name, abilities, schema, tuple(cells), migrations)


def _annotations(
    name: str, fields: Iterable[StateField], operations: Iterable[Operation]
) -> Iterator[tuple[str, Any]]:
    """Yield the path and the type of each field, argument and result of the class `name`."""
    yield from ((f"{name}.{each.name}", part) for each in fields for part in each.types)
    for each in operations:
        hints = *each.arguments.struct.__annotations__.values(), each.result_type
        yield from ((f"{name}.{each.name}()", hint) for hint in hints)


def _check_names(kind: Any, stored: Mapping[str, str]) -> None:
    name = kind.__name__
    for each in sorted(RESERVED & stored.keys()):
        raise BadConfiguration(f"{name}.{each}: this name is reserved; choose another one")
    hidden = attrs.fields_dict(kind._raft_hidden) if kind._raft_hidden else {}
    for each in sorted({*kind._renamed, *kind._retired} - (stored.keys() - hidden.keys())):
        raise BadConfiguration(
            f"{name}: `renamed` or `retired` has {each!r}, which is not a field, method or "
            "refusal of the class; give its current name. What is retired needs its definition "
            "until each node has a snapshot from after the switch; then delete the name here too"
        )
    for each, stored_name in stored.items():
        if list(stored.values()).count(stored_name) > 1 or not stored_name.isidentifier():
            raise BadConfiguration(
                f"{name}.{each}: its stored name {stored_name!r} is a duplicate or not an "
                "identifier; correct `renamed`"
            )
    if type(kind._version) is not int or kind._version < 1:
        raise BadConfiguration(f"{name}: version is {kind._version!r}; give an integer from 1 on")


def cached_names(kind: type) -> list[str]:
    """Return the names of a class's cached properties, except those that a field overrides."""
    return [name for name, _ in caches_of(kind)]


def caches_of(kind: type) -> list[tuple[str, Any]]:
    """Return the name and the descriptor of each cached property that no field overrides.

    One that a subclass overrides in another way is included, because `super()` can still fill it.
    """
    fields, found = attrs.fields_dict(kind) if attrs.has(kind) else {}, []
    for members in map(vars, kind.__mro__):
        # attrs turns them into slots, which a generated `__getattr__` fills.
        is_generated = "__getattr__" in members and "__attrs_attrs__" in members
        found += [
            (name, each)
            for name, each in members.items()
            if _is_cache(each) or (is_generated and _is_slot(kind, name, each))
        ]
    return [(name, each) for name, each in found if not (name in fields or name.startswith("__"))]


def _is_slot(kind: type, name: str, member: Any) -> bool:
    """Return whether `member` is the slot `name` of `kind`, and not a reference to another slot."""
    is_named = inspect.ismemberdescriptor(member) and member.__name__ == name
    return is_named and member.__objclass__ in kind.__mro__


def _is_cache(member: object) -> bool:
    """Return whether `member` is a `cached_property`, of Python or of a library such as Django."""
    return any(each.__name__ == "cached_property" for each in type(member).__mro__)


def _state_fields(kind: Any, renamed: Mapping[str, str]) -> Iterator[StateField]:
    hints = hints_of(kind, kind.__name__)
    declared = attrs.fields_dict(kind) if attrs.has(kind) else {}
    for name, hint in hints.items():
        is_exempt = name in declared or name in cached_names(kind) or name.startswith("_")
        if not is_exempt and "ClassVar" not in str(hint):
            raise BadConfiguration(f"{kind.__name__}.{name}: write @attrs.define above the class")
    if "frozen" in kind.__setattr__.__name__:
        raise BadConfiguration(f"{kind.__name__}: commands change it; use @define, not @frozen")
    for name, each in declared.items():
        path = f"{kind.__name__}.{name}"
        default: Any = each.default
        if name not in hints or default is attrs.NOTHING or getattr(default, "takes_self", False):
            raise BadConfiguration(
                f"{path}: give it an annotation and a default, such as `= 0` or `= Factory(Table)`"
            )
        is_made = isinstance(default, attrs.Factory)  # type: ignore[arg-type]
        stored_name = renamed.get(name, name)
        default = constant(default.factory, path) if is_made else default
        hint = _without_alias(hints[name])
        if Table in (hint, get_origin(hint)):
            if not (is_made and isinstance(default, Table)):
                raise BadConfiguration(f"{path}: write `= Factory(Table)`")
            parts, default = get_args(hint), list(default.items())
            shape = _table_shape(parts, path)
        else:
            parts, shape = (hints[name],), shape_of(hints[name], path, is_stored=True)
        field = field_of(shape, default, path)
        yield StateField(name, stored_name, parts, field, default, name.startswith("_raft_"))


def _without_alias(hint: Any) -> Any:
    """Return what a name from a `type` statement stands for, without `Annotated`."""
    origin = get_origin(hint)
    if origin is Annotated:
        return _without_alias(get_args(hint)[0])
    if not hasattr(alias := origin or hint, "__type_params__") or not hasattr(alias, "__value__"):
        return hint
    value, given = alias.__value__, dict(zip(alias.__type_params__, get_args(hint), strict=False))
    if given and (open_ones := getattr(value, "__parameters__", ())):
        value = value[tuple(given[each] for each in open_ones)]
    return _without_alias(value)


def _table_shape(annotations: tuple[Any, ...], path: str) -> Shape:
    if len(annotations) != 2:
        raise BadConfiguration(f"{path}: name the types of key and value, as in Table[str, int]")
    key, value = (shape_of(each, path, is_stored=True) for each in annotations)
    for part in key.walk():
        is_mixed = len({isinstance(each, str) for each in part.values}) > 1 or None in part.values
        if part.kind in _UNORDERED or is_mixed:
            raise BadConfiguration(
                f"{path}: keys must have an order, which {part} lacks; use a string, a number, a "
                "date, a UUID, a StrEnum, an IntEnum, or a tuple of them"
            )
    for info in parts_of(annotations[0]):
        if isinstance(info, types.EnumType) and not issubclass(info.cls, str | int):
            raise BadConfiguration(f"{path}: keys must have an order; use a StrEnum or an IntEnum")
    return Shape("table", (key, value))


def _check_defaults(annotation: Any, path: str) -> None:
    """Raise `BadConfiguration` if a record in a part of the schema has a default that varies."""
    for info in parts_of(annotation):
        for each in getattr(info, "fields", ()):
            if each.default_factory is not NODEFAULT:
                constant(each.default_factory, f"{path}: {info.cls.__name__}.{each.name}")


def _operation(kind: Any, name: str, method: Method[..., Any]) -> Operation:
    path, function = f"{kind.__name__}.{name}()", method.function
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise BadConfiguration(f"{path}: it must return its result, and not be async or yield")
    hints, (_, *parameters) = (
        hints_of(function, path),
        inspect.signature(function).parameters.values(),
    )
    for each in parameters:
        if each.kind not in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY):
            raise BadConfiguration(
                f"{path}: {each} cannot be passed by name; use plain arguments, "
                "without *args, **kwargs or positional-only ones"
            )
        if each.name not in hints:
            raise BadConfiguration(f"{path}: annotate {each.name}, as in `{each.name}: str`")
    if "return" not in hints:
        raise BadConfiguration(f"{path}: annotate its result, as in `-> None`")
    named = {
        each.name: (hints[each.name], NODEFAULT if each.default is each.empty else each.default)
        for each in parameters
    }
    arguments = record_of(name, named, path, is_strict=True)
    stored_name, signature = kind._renamed.get(name, name), inspect.Signature(parameters)
    result = shape_of(hints["return"], f"the result of {path}")
    for hint in (arguments.struct, hints["return"]) if method.is_command else ():
        _check_defaults(hint, path)
    return Operation(
        name=name,
        stored_name=stored_name,
        is_command=method.is_command,
        function=function,
        arguments=arguments,
        result_type=hints["return"],
        result=result,
        encoder=CallEncoder((name, stored_name), method.is_command, signature, arguments),
        decode_result=result_decoder(hints["return"], result),
    )
