"""Describes a release, with the converters that its nodes, proxies and workers use."""

from __future__ import annotations

import dataclasses
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import count
from types import GenericAlias
from typing import Any

import attrs
from msgspec import UNSET
from msgspec.structs import replace

from raft.objects.base import renamed_in_bases
from raft.objects.durable.indexes.definition import Definition
from raft.objects.durable.methods.operations import Operation
from raft.objects.durable.methods.refusals import RefusalType
from raft.objects.durable.queues.job_classes import enqueued_by, root_of
from raft.objects.durable.rows.declaration import decorated_defaults
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.rows.shared_fields import unforwarded
from raft.objects.durable.schema.enum_values import uses_in
from raft.objects.durable.schema.styles import styled
from raft.objects.durable.serving.served import Served
from raft.objects.durable.state.store import Store
from raft.objects.durable.timers.timer_claims import HiddenFields
from raft.objects.durable.values import constraints, pack, unpack
from raft.objects.durable.values.annotations import converter_of
from raft.objects.durable.values.converters import Converter
from raft.objects.durable.values.job_names import all_names
from raft.objects.durable.values.marks import without_marks
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.specs import Part, TypeSpec, ValueTypeError
from raft.objects.methods import Refusal as RefusalError
from raft.objects.release.description import (
    FORMAT,
    KINDS,
    Constrained,
    Description,
    Index,
    Member,
    Method,
    Queue,
    Refusal,
    Type,
    constraints_of,
    to_json,
)
from raft.objects.table import MISSING, Table
from raft.objects.worker import Worker


def served_from(instance: object) -> Served:
    """Take an object as a node does at its start; raise `BadConfiguration` where that would."""
    return Served(instance, HiddenFields, Store())


def describe(served: Served, workers: Sequence[Worker] = ()) -> Description:
    """Return the description of a class and its workers."""
    kind, writer = served.kind, _Writer(served.kind._retired)
    fields = {each.stored_name: _field(each) for each in served.fields}
    operations = sorted(served.operations, key=lambda each: each.stored_name)
    # The names of txraft's own refusals begin with "$".
    refusals = sorted(each for each in served.plan.refusals.items() if each[0][0] != "$")
    jobs: dict[str, Converter] = {}
    found = Description(
        FORMAT,
        served.plan.name,
        kind._version,
        writer.members(fields),
        {
            it.name: _index(it, writer)
            for it in sorted(served.indexes.definitions.values(), key=lambda it: it.name)
        },
        {each.stored_name: _method(each, writer) for each in operations},
        {name: _refusal(each, kind._renamed, writer) for name, each in refusals},
        _queues(kind, workers, writer, jobs),
        writer.types,
        dict(_initial_digests(served)),
        [f"{each.__name__}() for version {at}" for at, each in served.plan.migrations.items()],
    )
    shown = {each.place for each in uses_in(found.roots())}
    of_jobs = uses_in({at: styled(each.spec(), each) for at, each in jobs.items()})
    for use in sorted((*served.evolution.enums, *of_jobs), key=lambda each: each.place):
        if use.place not in shown:
            found.enums[use.place] = writer.type(_whole_enum(use.spec))
    return found


def _whole_enum(spec: TypeSpec) -> TypeSpec:
    """Return the enum of a spec with styles, which may be a `Literal` of some members."""
    values, name = tuple(dict.fromkeys(spec.members.values())), spec.style and spec.style.name
    return TypeSpec(spec.kind, values=values, members=spec.members, classes=(name or spec.kind,))


def _initial_digests(served: Served) -> Iterator[tuple[str, str]]:
    """Yield the declared defaults. Those of a factory or `__init__` may vary by process."""
    defaults = decorated_defaults(served.kind)
    for field in served.plan.new_fields():
        value = defaults.get(field.name, getattr(served.kind, field.name, MISSING))
        with suppress(ValueTypeError):
            field.begin_with(unforwarded(value) if isinstance(value, Table) else value)
            if writes := field.initial_writes():
                content = pack([(key * field.is_table, row) for _, key, row in writes])
                yield field.stored_name, sha256(content).hexdigest()[:8]


def _spec(converter: Converter, own: TypeSpec | None = None) -> TypeSpec:
    """Return the spec of a converter, in which the fields of records have their constraints."""
    spec = own or converter.spec()
    if spec.back:
        return spec
    fields: dict[str, Part] = {}
    if isinstance(converter, Record):
        for slot in converter.slots:
            part = spec.fields[slot.stored_name]
            inner, found = (
                _spec(slot.converter, part.spec),
                constraints.of_field(converter.cls, slot.name),
            )
            fields[slot.stored_name] = Constrained(
                inner, part.optional, part.default, part.names, constraints=found
            )
    return replace(spec, items=tuple(map(_spec, converter.items, spec.items)), fields=fields)


def _field(field: Field) -> Part:
    spec, hint = _spec(field.converter), field.types[-1]
    if field.is_table:
        spec, hint = TypeSpec("table", (field.key_spec, spec)), GenericAlias(dict, field.types)
    return Constrained(spec, names=(field.name,), constraints=constraints.of_annotation(hint))


def _index(definition: Definition, writer: _Writer) -> Index:
    return Index(
        definition.field.stored_name,
        writer.type(definition.values.key_spec),
        definition.is_unique,
        "" if definition.target is None else definition.target.stored_name,
    )


def _method(operation: Operation, writer: _Writer) -> Method:
    arguments = {
        name: Constrained(
            _spec(converter),
            name not in operation.required,
            constraints=constraints.of_annotation(operation.hints[name]),
        )
        for name, converter in operation.arguments.items()
    }
    return Method(
        "command" if operation.is_command else "query",
        writer.type(_spec(operation.result)),
        writer.members(arguments),
        "" if operation.name == operation.stored_name else operation.name,
        bool(operation.recurrence),
        " ".join(str(each) for each in operation.recurrence or () if each is not None),
    )


def _refusal(refusal: RefusalType, renamed: Mapping[str, str], writer: _Writer) -> Refusal:
    kind = refusal.kind
    bases = [
        it for it in kind.__mro__[1:] if issubclass(it, RefusalError) and it is not RefusalError
    ]
    listed: Any = attrs.fields if attrs.has(kind) else dataclasses.fields
    missing = attrs.NOTHING, dataclasses.MISSING
    fields = {}
    for each in listed(kind) if refusal.has_fields else ():
        defaults = each.default, getattr(each, "default_factory", attrs.NOTHING)
        is_optional = not each.init or any(it not in missing for it in defaults)
        fields[each.name] = Part(_spec(refusal.fields[each.name]), is_optional)
    return Refusal(
        [RefusalType(each, renamed).stored_name for each in bases],
        writer.members(fields),
        "" if kind.__name__ == refusal.stored_name else kind.__name__,
    )


def _queues(
    kind: Any, workers: Sequence[Worker], writer: _Writer, roots: dict[str, Converter]
) -> dict[str, Queue]:
    """Describe the queues, and add the converters of their jobs to `roots`."""
    renamed = renamed_in_bases(kind)
    enqueued: defaultdict[str, dict[str, TypeSpec]] = defaultdict(dict)
    handled: defaultdict[str, dict[str, TypeSpec]] = defaultdict(dict)
    for queue, cls in enqueued_by(kind):
        with suppress(ValueTypeError):
            if (spec := _spec(converter := converter_of(cls, renamed))).kind == "record":
                enqueued[queue][spec.tag] = spec
                roots[root_of(queue, spec.tag)] = converter
    for dispatcher in (it for worker in workers for it in worker._dispatchers()):
        queue = dispatcher.queue
        for tag, hint in dispatcher.hints().items():
            spec = _spec(converter := converter_of(hint, renamed))
            roots.setdefault(root_of(queue, tag and spec.tag), converter)
            handled[queue][tag and spec.tag] = spec
        for tag in enqueued[queue].keys() - handled[queue].keys():
            with suppress(LookupError):
                hint = dispatcher.hint_for(all_names(tag, renamed))
                handled[queue][tag] = _spec(converter_of(hint, renamed))

    def written(specs: Mapping[str, TypeSpec]) -> dict[str, str]:
        return {tag: writer.type(specs[tag]) for tag in sorted(specs)}

    return {at: Queue(written(enqueued[at]), written(handled[at])) for at in sorted(enqueued)}


class _Writer:
    """Writes specs as strings, and collects the `types` that those name."""

    def __init__(self, retired: Sequence[str]) -> None:
        self.types: dict[str, Type] = {}
        self._owners = {each.partition(".")[0] for each in retired}

    def members(self, parts: Mapping[str, Part], depth: int = 0) -> dict[str, Member]:
        found = {}
        for at, part in sorted(parts.items()):
            name = (at, *part.names)[-1]
            default = to_json(without_marks(unpack(part.default))[0]) if part.default else UNSET
            is_optional = part.optional and not part.default
            text, declared = self.type(part.spec, depth), constraints_of(part)
            found[at] = Member(text, name * (name != at), is_optional, default, declared)
        return found

    def type(self, spec: TypeSpec, depth: int = 0) -> str:
        if spec.tagged:
            return f"tagged[{self.type(replace(spec, tagged=False), depth)}]"
        # The order within a union or a Literal depends on the caches of `typing`.
        is_union = spec.kind == "union"
        inner = sorted(spec.items, key=_place_in_union) if is_union else spec.items
        items = [self.type(each, depth) for each in inner]
        if spec == TypeSpec(spec.kind, spec.items):
            if is_union and items[1:]:
                return " | ".join(items)
            if spec.kind in KINDS:
                return f"{spec.kind}[{', '.join(items)}]" if items else spec.kind
        found = Type(
            spec.kind,
            items,
            self.members(spec.fields, depth + 1),
            [*map(to_json, sorted(spec.values, key=ascii))],
            {name: to_json(each) for name, each in spec.members.items()},
            spec.name,
            # Only `retired` needs a base's name, and those of libraries vary with their versions.
            [*spec.classes[:1], *filter(self._owners.__contains__, spec.classes[1:])],
            spec.recursive,
            spec.back and depth + 2 - spec.back,
            spec.extras,
        )
        name = (*spec.classes, "Literal" if spec.kind == "enum" else spec.kind)[0]
        return self._label(re.sub(r"[][,| ]", "_", name) + "^" * bool(spec.back), found)

    def _label(self, name: str, found: Type) -> str:
        """Return the key of a type. Namesakes, and the uses of a generic class, get numbers."""
        labels = (f"{name}#{number}" if number > 1 else name for number in count(1))
        # In Python, the value 1 equals True.
        return next(
            each
            for each in labels
            if each not in KINDS and ascii(self.types.setdefault(each, found)) == ascii(found)
        )


def _place_in_union(spec: TypeSpec) -> tuple[bool, str]:
    return spec.kind == "None", spec.tag
