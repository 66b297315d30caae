"""The methods, fields and refusals of a `Durable` class. None of this is in the log."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, ClassVar, get_args, get_origin, get_type_hints

import attrs
import msgspec

from raft.errors import BadCommand, BadConfiguration, CommandError
from raft.objects.base import BAD_ARGUMENT, RESERVED
from raft.objects.durable import keys as stored_keys
from raft.objects.durable.shapes import Misfit
from raft.objects.durable.unit import Field, bad_value
from raft.objects.durable.values import CONSTRUCTING, READING, Compiler, Record, checked
from raft.objects.methods import Method, Refusal, subclasses
from raft.objects.migrations import migrations_of
from raft.objects.table import Table


@attrs.define
class Call:
    """One call of a proxy."""

    request: list[Any]

    def try_another_form(self, error: CommandError) -> bool:
        """See `PlannedCall`."""
        return False


class Operation:
    """A command or a query."""

    def __init__(self, name: str, method: Method[..., Any], renamed: Mapping[str, str]) -> None:
        self.name, self.stored_name = name, renamed.get(name, name)
        self.function, self.is_command = method.function, method.is_command
        hints, make = get_type_hints(self.function, include_extras=True), Compiler(renamed)
        _, *parameters = inspect.signature(self.function).parameters.values()
        if inspect.iscoroutinefunction(self.function) or inspect.isgeneratorfunction(self.function):
            raise Misfit("it must return its result, and not be async or yield")
        for each in parameters:
            if each.name not in hints or each.kind not in (
                each.POSITIONAL_OR_KEYWORD,
                each.KEYWORD_ONLY,
            ):
                raise Misfit(f"{each} must have an annotation, and be passable by name")
        if "return" not in hints:
            raise Misfit("annotate its result, as in `-> None`")
        self.signature = inspect.Signature(parameters)
        self.arguments = {each.name: make.node(hints[each.name]) for each in parameters}
        self.required = {each.name for each in parameters if each.default is each.empty}
        self.result_type, self.result = hints["return"], make.node(hints["return"])

    def plain(self, args: tuple[object, ...], named: Mapping[str, object]) -> dict[str, Any]:
        """Return the given arguments as plain values; raise `BadCommand` for a bad one."""
        given, name = dict(zip(self.arguments, args, strict=False), **named), ""
        try:
            if not len(given) == len(args) + len(named) == len(self.arguments) or named:
                self.signature.bind(*args, **named)
            for name, value in given.items():
                if type(value) is not (node := self.arguments[name]).exact:
                    given[name] = node.dump(value, CONSTRUCTING, None)
                    checked(node, value, given[name], CONSTRUCTING)
        except Exception as error:
            raise BadCommand(f"{self.name}({name}): {error}") from error
        return given

    def call(self, args: tuple[object, ...], named: Mapping[str, object], may_repeat: bool) -> Call:
        """Return a proxy's request."""
        return Call([self.stored_name, self.plain(args, named)])

    def typed(self, given: Any) -> dict[str, Any]:
        """Return plain arguments as their annotated types, which runs their validators."""
        nodes, found, name = self.arguments, {}, ""
        try:
            if type(given) is not dict:
                raise Misfit("give the arguments as a dict")
            if given.keys() != nodes.keys():
                for name in sorted(map(str, {*given} - {*nodes} | self.required - {*given})):
                    raise Misfit("it is missing" if name in nodes else "this release lacks it")
            for name, plain in given.items():
                node = nodes[name]
                found[name] = plain if type(plain) is node.exact else node.load(plain, CONSTRUCTING)
        except Exception as error:
            detail = bad_value(f"{self.name}({name[:100]})", error).detail
            raise CommandError(BAD_ARGUMENT, detail) from None
        return found

    def decode_result(self, plain: object) -> Any:
        """Return a proxy's result."""
        try:
            return plain if type(plain) is self.result.exact else self.result.load(plain, READING)
        except Misfit as error:
            raise ValueError(str(error)) from None


class Plan:
    """The description of a class. It has what proxies use of `raft.objects.plan.Plan`."""

    def __init__(self, kind: Any) -> None:
        self.name, self.kind, self.renamed = kind.__name__, kind, kind._renamed
        self.migrations, self.refusals = migrations_of(kind), dict[str, Any]()
        self._records: dict[type, Record] = {}
        self.fields, self.operations = self.new_fields(), dict[str, Operation]()
        for name, method in inspect.getmembers(kind, lambda each: isinstance(each, Method)):
            try:
                self.operations[name] = Operation(name, method, self.renamed)
            except (Misfit, NameError) as error:
                raise BadConfiguration(f"{self.name}.{name}(): {error}") from error
        for name in {*RESERVED, "former", "limits", "usage"} & {
            *self.operations,
            *(each.name for each in self.fields),
        }:
            raise BadConfiguration(f"{self.name}.{name}: this name is reserved; choose another one")

    def new_fields(self, hidden: type | None = None) -> list[Field]:
        """Return converters for the fields, or for those of `hidden`."""
        found = []
        bases = [each for each in self.kind.__mro__ if not each.__module__.startswith("raft.")]
        own = {name for each in bases for name in inspect.get_annotations(each)}
        declared = attrs.fields_dict(self.kind) if attrs.has(self.kind) else {}
        names = {"ObjectMachine": Any, "Takeover": Any}
        for name, hint in get_type_hints(
            hidden or self.kind, localns=names, include_extras=True
        ).items():
            is_field = name in own and (name in declared or name[0] != "_")
            if hidden or (is_field and ClassVar not in (hint, get_origin(hint))):
                types = get_args(hint) if get_origin(hint) is Table else (hint,)
                try:
                    found.append(
                        Field(name, self.renamed.get(name, name), types, Compiler(self.renamed))
                    )
                except (Misfit, NameError) as error:
                    raise BadConfiguration(f"{self.name}.{name}: {error}") from error
        return found

    def plain_keys(self, keys: Iterable[tuple[str, Any]]) -> list[Any]:
        """Return the keys of a `Change` as a node sends them."""
        named = [(self.renamed.get(name, name), key) for name, key in keys]
        return list(msgspec.to_builtins(named, builtin_types=(bytes,)))

    def changed_keys(self, keys: Iterable[Any]) -> tuple[tuple[str, Any], ...]:
        """See `ClassPlan`."""
        fields, found = {each.stored_name: each for each in self.fields}, []
        try:
            for name, plain in keys:
                if (field := fields.get(name)) is not None and field.is_table:
                    key = stored_keys.from_plain(field.shape.items[0], plain)
                    found.append((field.name, field.key_of(field.encode_key(key))))
                elif field is not None:
                    found.append((field.name, None))
        except Misfit as error:
            raise ValueError(str(error)) from None
        return tuple(found)

    def _record(self, kind: type) -> Record | None:
        has_fields = attrs.has(kind) or dataclasses.is_dataclass(kind)
        if has_fields and kind not in self._records:
            self._records[kind] = Record(kind, Compiler(self.renamed))
        return self._records.get(kind)

    def error_for(self, refusal: Refusal) -> CommandError:
        """Return the error that carries a refusal, with its fields as JSON."""
        name, plain = type(refusal).__name__, {"args": [*map(str, refusal.args)]}
        if (record := self._record(type(refusal))) is not None:
            plain = record.dump(refusal, READING, None)
        return CommandError(self.renamed.get(name, name), msgspec.json.encode(plain).decode())

    def typed(self, error: CommandError) -> Exception:
        """Return the `Refusal` that a node encoded in `error`, or else `error` itself."""
        for kind in reversed([*subclasses()]):
            if self.renamed.get(kind.__name__, kind.__name__) == error.reason:
                with suppress(Exception):
                    plain = msgspec.json.decode(error.detail)
                    record = self._record(kind)
                    return record.load(plain, READING) if record else kind(*plain["args"])
        return error


def plan_of(kind: Any) -> Plan:
    """Return the plan of a class; raise `BadConfiguration` if it cannot be replicated."""
    if "_durable_plan" not in vars(kind):
        kind._durable_plan = Plan(kind)
    return kind._durable_plan  # type: ignore[no-any-return]
