"""The plan of a replicated class: what its annotations say, checked once for nodes and proxies."""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Iterator, Mapping
from typing import Any, Final, get_args, get_origin, get_type_hints

import attrs
import msgspec
from attrs import frozen
from msgspec import NODEFAULT

from raft.errors import BadCommand, BadConfiguration, CommandError
from raft.objects.methods import Method, Refusal
from raft.objects.schema import FORMAT, Schema, Signature
from raft.objects.shapes import (
    PLAIN_ERRORS,
    Field,
    Shape,
    constant,
    field_of,
    from_plain,
    projected,
    shape_of,
    to_plain,
)
from raft.objects.table import Table

RESERVED: Final = frozenset("active_version changes context next_change observe using".split())
"""The names that `Replicated` and the proxies use."""

_UNORDERED: Final = frozenset({"None", "record", "union"})


@frozen
class Record:
    """Named values, such as the arguments of a method; `struct` is a msgspec class of them."""

    struct: Any
    shape: Shape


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
    signature: inspect.Signature
    arguments: Record
    result_type: Any
    result: Shape
    has_defaults: bool

    def request(self, args: tuple[object, ...], named: Mapping[str, object]) -> list[Any]:
        """Return the plain command or query of a call; raise `BadCommand` for a bad argument."""
        names = self.arguments.struct.__struct_fields__
        given = dict(zip(names, args, strict=False), **named)
        try:
            if len(given) != len(args) + len(named) or len(self.signature.parameters) < len(args):
                self.signature.bind(*args, **named)
            plain = to_plain(given)
            from_plain(plain, self.arguments.struct)
            msgspec.msgpack.encode(plain)
        except PLAIN_ERRORS as error:
            raise BadCommand(f"{self.name}(): {_blamed(given, error)}") from error
        # What has its default is left out, so that nodes which do not know it yet take the call.
        plain = projected(plain, self.arguments.shape, True) if self.has_defaults else plain
        return [self.stored_name, plain]


def _blamed(given: Mapping[str, object], error: Exception) -> str:
    for name, value in given.items():
        try:
            msgspec.msgpack.encode(to_plain(value))
        except PLAIN_ERRORS as cause:
            return f"{name}: {cause}"
    text, _, path = str(error).partition(" - at `$.")
    return f"{path.rstrip('`')}: {text}" if path else text.replace("Object ", "", 1)


@frozen
class StateField:
    """A field of the class. `types` has its annotation, or for a table those of key and value."""

    name: str
    stored_name: str
    types: tuple[Any, ...]
    field: Field
    default: Any

    @property
    def is_table(self) -> bool:
        """Whether it is a `Table`."""
        return self.field.shape.kind == "table"


@frozen
class RefusalType:
    """A subclass of `Refusal`, with its fields; one without any has its `args` as strings."""

    kind: type[Refusal]
    stored_name: str
    fields: Record

    def plain(self, refusal: Refusal) -> Any:
        """Return the plain values of a refusal."""
        if not _has_fields(self.kind):
            return {"args": [str(each) for each in refusal.args]} if refusal.args else {}
        names = self.fields.struct.__struct_fields__
        return to_plain({name: getattr(refusal, name) for name in names})

    def made(self, detail: str) -> Refusal:
        """Return the refusal whose values are the JSON `detail`."""
        values = msgspec.structs.asdict(msgspec.json.decode(detail, type=self.fields.struct))
        return self.kind(**values) if _has_fields(self.kind) else self.kind(*values["args"])


@frozen
class Plan:
    """One replicated class.

    Attributes:
        operations: by their names in the code.
        refusals: by their stored names.
        abilities: the schema of all that the code has, with what is retired.
        schema: what the code wants to be in force.
    """

    name: str
    fields: tuple[StateField, ...]
    operations: Mapping[str, Operation]
    refusals: Mapping[str, RefusalType]
    abilities: Schema
    schema: Schema

    def refusal_type(self, kind: type[Refusal]) -> RefusalType:
        """Return the description of a refusal, also of one that the schema does not have."""
        known = (each for each in self.refusals.values() if each.kind is kind)
        return next(known, None) or _refusal_type(kind, kind.__name__)

    def typed(self, error: CommandError) -> Exception:
        """Return the `Refusal` that an error stands for, or else the error itself."""
        known = self.refusals.get(error.reason)
        try:
            if known is None:
                named = [kind for kind in _subclasses(Refusal) if kind.__name__ == error.reason]
                known = self.refusal_type(named[-1]) if named else None
            return error if known is None else known.made(error.detail)
        except (*PLAIN_ERRORS, BadConfiguration):
            return error


def plan_of(kind: Any) -> Plan:
    """Return the plan of a subclass of `Replicated`; raise `BadConfiguration` with the remedy."""
    if "_class_plan" not in vars(kind):
        kind._class_plan = _plan(kind)
    plan: Plan = kind._class_plan
    return plan


def _plan(kind: Any) -> Plan:
    name, renamed = kind.__name__, kind._renamed
    fields = tuple(_state_fields(kind))
    methods = inspect.getmembers(kind, lambda each: isinstance(each, Method))
    operations = {at: _operation(kind, at, method) for at, method in methods}
    refusals = [
        _refusal_type(each, renamed.get(each.__name__, each.__name__)) for each in _refusals(kind)
    ]
    stored = {each.kind.__name__: each.stored_name for each in refusals}
    stored |= {each.name: each.stored_name for each in fields}
    stored |= {each.name: each.stored_name for each in operations.values()}
    _check_names(kind, stored)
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
    )
    schema = abilities.without(frozenset(stored[each] for each in kind._retired))
    by_name = {each.stored_name: each for each in refusals}
    return Plan(name, fields, operations, by_name, abilities, schema)


def _check_names(kind: Any, stored: Mapping[str, str]) -> None:
    name = kind.__name__
    for each in sorted(RESERVED & stored.keys()):
        raise BadConfiguration(f"{name}.{each}: this name is reserved; choose another one")
    for each in sorted({*kind._renamed, *kind._retired} - stored.keys()):
        raise BadConfiguration(
            f"{name}: `renamed` or `retired` has {each!r}, which is no field, method or refusal of "
            "the class; give its present name"
        )
    for each, stored_name in stored.items():
        if list(stored.values()).count(stored_name) > 1 or not stored_name.isidentifier():
            raise BadConfiguration(
                f"{name}.{each}: `renamed` must give it an identifier of its own"
            )
    if type(kind._version) is not int or kind._version < 1:
        raise BadConfiguration(f"{name}: version is {kind._version!r}; give an integer from 1 on")


def _hints(of: Any, path: str) -> dict[str, Any]:
    try:
        return get_type_hints(of, include_extras=True)
    except (NameError, TypeError, AttributeError) as error:
        raise BadConfiguration(
            f"{path}: an annotation cannot be resolved ({error}); define or import its types at "
            "the top level of the module"
        ) from error


def _state_fields(kind: Any) -> Iterator[StateField]:
    hints, declared = (
        _hints(kind, kind.__name__),
        attrs.fields_dict(kind) if attrs.has(kind) else {},
    )
    for name, hint in hints.items():
        if name not in declared and not name.startswith("_") and "ClassVar" not in str(hint):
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
        is_made, stored_name = hasattr(default, "factory"), kind._renamed.get(name, name)
        default = constant(default.factory, path) if is_made else default
        if Table in (hints[name], get_origin(hints[name])):
            if not (is_made and isinstance(default, Table)):
                raise BadConfiguration(f"{path}: write `= Factory(Table)`")
            types, default = get_args(hints[name]), list(default.items())
            shape = _table_shape(types, path)
        else:
            types, shape = (hints[name],), shape_of(hints[name], path, is_stored=True)
        yield StateField(name, stored_name, types, field_of(shape, default, path), default)


def _table_shape(types: tuple[Any, ...], path: str) -> Shape:
    if len(types) != 2:
        raise BadConfiguration(f"{path}: name the types of key and value, as in Table[str, int]")
    key, value = (shape_of(each, path, is_stored=True) for each in types)
    for part in key.walk():
        if part.kind in _UNORDERED:
            raise BadConfiguration(
                f"{path}: keys must have an order, which {part} lacks; use a string, a number, a "
                "date, a UUID, a StrEnum, an IntEnum, or a tuple of them"
            )
    if _has_unordered_enum(types[0]):
        raise BadConfiguration(f"{path}: keys must have an order; use a StrEnum or an IntEnum")
    return Shape("table", (key, value))


def _has_unordered_enum(annotation: Any) -> bool:
    if hasattr(annotation, "__members__"):
        return not issubclass(annotation, str | int)
    return any(map(_has_unordered_enum, get_args(annotation)))


def _operation(kind: Any, name: str, method: Method[..., Any]) -> Operation:
    path, function = f"{kind.__name__}.{name}()", method.function
    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise BadConfiguration(f"{path}: it must return its result, and not be async or yield")
    hints, (_, *parameters) = (
        _hints(function, path),
        inspect.signature(function).parameters.values(),
    )
    for each in parameters:
        if each.kind not in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY):
            raise BadConfiguration(f"{path}: {each} cannot be passed by name; use plain arguments")
        if each.name not in hints:
            raise BadConfiguration(f"{path}: annotate {each.name}, as in `{each.name}: str`")
    if "return" not in hints:
        raise BadConfiguration(f"{path}: annotate its result, as in `-> None`")
    named = {
        each.name: (hints[each.name], NODEFAULT if each.default is each.empty else each.default)
        for each in parameters
    }
    arguments = _record(name, named, path, is_strict=True)
    inner = [field for part in arguments.shape.walk() for field in part.fields.values()]
    return Operation(
        name=name,
        stored_name=kind._renamed.get(name, name),
        is_command=method.is_command,
        function=function,
        signature=inspect.Signature(parameters),
        arguments=arguments,
        result_type=hints["return"],
        result=shape_of(hints["return"], f"the result of {path}"),
        has_defaults=any(field.default is not msgspec.UNSET for field in inner),
    )


def _record(name: str, named: Mapping[str, tuple[Any, Any]], path: str, is_strict: bool) -> Record:
    """Describe values by their annotations and defaults."""
    fields = {
        each: field_of(shape_of(hint, f"{path}.{each}"), default, f"{path}.{each}")
        for each, (hint, default) in named.items()
    }
    try:
        specs: list[Any] = [(each, *rest) for each, rest in named.items()]
        struct = msgspec.defstruct(name, specs, kw_only=True, forbid_unknown_fields=is_strict)
    except TypeError as error:
        raise BadConfiguration(f"{path}: a default must be immutable, such as a tuple") from error
    return Record(struct, Shape("record", fields=fields))


def _refusals(kind: Any) -> list[type[Refusal]]:
    """Return the refusals that the modules of a class and of its bases define or import."""
    modules = [sys.modules.get(each.__module__) for each in kind.__mro__]
    found = {
        each: None
        for module in modules
        for each in list(getattr(module, "__dict__", {}).values())
        if inspect.isclass(each) and get_origin(each) is None and issubclass(each, Refusal)
    }
    return [each for each in found if each is not Refusal]


def _has_fields(kind: type) -> bool:
    return attrs.has(kind) or dataclasses.is_dataclass(kind)


def _refusal_type(kind: Any, stored_name: str) -> RefusalType:
    named: dict[str, tuple[Any, Any]] = {"args": (tuple[str, ...], ())}
    if _has_fields(kind):
        hints, named = _hints(kind, kind.__name__), {}
        for each in inspect.signature(kind).parameters.values():
            # A default that a factory makes counts as none.
            is_plain = each.default not in (each.empty, attrs.NOTHING) and "factory" not in repr(
                each.default
            )
            named[each.name] = hints.get(each.name, Any), each.default if is_plain else NODEFAULT
    return RefusalType(kind, stored_name, _record(kind.__name__, named, kind.__name__, False))


def _subclasses(kind: type[Refusal]) -> Iterator[type[Refusal]]:
    for each in kind.__subclasses__():
        yield each
        yield from _subclasses(each)
