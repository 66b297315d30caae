"""The analysis of a replicated class's annotations into a `Plan`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator, Mapping
from types import CellType
from typing import Annotated, Any, Final, get_args, get_origin

import attrs
from attrs import frozen
from msgspec import NODEFAULT

from raft.objects.earlier.refusals import RefusalType, refusals_of
from raft.objects.earlier.schema import FORMAT, Schema, Signature
from raft.objects.earlier.specs import (
    Field,
    Record,
    TypeSpec,
    constant,
    field_of,
    hints_of,
    record_of,
    spec_of,
)
from raft.objects.methods import Method, Refusal
from raft.objects.migrations import migrations_of
from raft.objects.table import Table
from raft.objects.timers import TimerFields

TIMER_FIELDS: Final = frozenset(attrs.fields_dict(TimerFields))


@frozen
class Operation:
    """A command.

    Attributes:
        name: in the code.
        stored_name: in the log and on the wire.
    """

    name: str
    stored_name: str
    function: Any
    arguments: Record
    result_type: Any
    result: TypeSpec


@frozen
class StateField:
    """A field of the class. `types` has its annotation, or for a table those of key and value."""

    name: str
    stored_name: str
    types: tuple[Any, ...]
    field: Field
    default: Any
    is_hidden: bool
    """Whether this is one of the timers' fields, whose changes are not a new revision."""

    @property
    def is_table(self) -> bool:
        """Whether it is a `Table`."""
        return self.field.spec.kind == "table"


@frozen
class Plan:
    """The description of one replicated class.

    Attributes:
        operations: the commands, by their names in the code.
        refusals: the refusal types, by their stored names.
        abilities: the schema of everything that the code has, including what is retired.
        schema: the same without what is retired.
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

    def refusal_type(self, kind: type[Refusal]) -> RefusalType:
        """Return the `RefusalType` for the class `kind`, even if the schema does not list it."""
        known = (each for each in self.refusals.values() if each.kind is kind)
        return next(known, None) or RefusalType.of(kind, kind.__name__)


def plan_of(kind: Any) -> Plan:
    """Analyse a class; raise `BadConfiguration` if no former base class could have stored it."""
    name, renamed = kind.__name__, kind._renamed
    hidden = _state_fields(TimerFields, {})
    fields = (*hidden, *_state_fields(kind, renamed))
    methods = inspect.getmembers(kind, lambda each: isinstance(each, Method))
    for _, method in methods:
        vars(method).update(method.as_replayed)
    operations = {at: _operation(kind, at, method) for at, method in methods if method.is_command}
    refusals = [
        RefusalType.of(each, renamed.get(each.__name__, each.__name__))
        for each in refusals_of(kind)
    ]
    stored = {each.kind.__name__: each.stored_name for each in refusals}
    stored |= {each.name: each.stored_name for each in fields}
    stored |= {each.name: each.stored_name for each in operations.values()}
    migrations = migrations_of(kind)
    abilities = Schema(
        FORMAT,
        kind._version,
        {each.stored_name: each.field for each in fields},
        {
            each.stored_name: Signature(each.arguments.spec, each.result)
            for each in operations.values()
        },
        {each.stored_name: each.fields.spec for each in refusals},
        tuple(migrations),
    )
    schema = abilities.without(frozenset(stored.get(each, each) for each in kind._retired))
    by_name = {each.stored_name: each for each in refusals}
    inherited = (each for base in kind.__mro__ for each in vars(base).values())
    cells = [cell for each in inherited if isinstance(each, Method) for cell in each.repaired_cells]
    return Plan(name, fields, operations, by_name, abilities, schema, tuple(cells), migrations)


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
    for name, each in attrs.fields_dict(kind).items() if attrs.has(kind) else ():
        path = f"{kind.__name__}.{name}"
        default: Any = each.default
        is_made = isinstance(default, attrs.Factory)  # type: ignore[arg-type]
        stored_name = renamed.get(name, name)
        default = constant(default.factory, path) if is_made else default
        hint = _without_alias(hints[name])
        if Table in (hint, get_origin(hint)):
            parts, default = get_args(hint), list(default.items())
            spec = TypeSpec("table", tuple(spec_of(it, path, is_stored=True) for it in parts))
        else:
            parts, spec = (hints[name],), spec_of(hints[name], path, is_stored=True)
        field = field_of(spec, default, path)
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


def _operation(kind: Any, name: str, method: Method[..., Any]) -> Operation:
    path, function = f"{kind.__name__}.{name}()", method.function
    hints, (_, *parameters) = (
        hints_of(function, path),
        inspect.signature(function).parameters.values(),
    )
    named = {
        each.name: (hints[each.name], NODEFAULT if each.default is each.empty else each.default)
        for each in parameters
    }
    arguments = record_of(name, named, path, is_strict=True)
    stored_name = kind._renamed.get(name, name)
    result = spec_of(hints["return"], f"the result of {path}")
    return Operation(
        name=name,
        stored_name=stored_name,
        function=function,
        arguments=arguments,
        result_type=hints["return"],
        result=result,
    )
