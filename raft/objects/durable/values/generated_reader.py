"""Generates the function that reads a stored row. msgspec checks and converts the scalars.

Each converter becomes an annotation for msgspec, and code that finishes what that decodes.
A part that msgspec would read differently is left to its converter. A row that does not fit raises
one of `UNFIT`, and the general path then reads it or names its fault.

A record for which the function has no room gets a function of its own, once a row contains it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec.structs import asdict

from raft.objects.durable.values.containers import Items, Set
from raft.objects.durable.values.converters import READING, Converter
from raft.objects.durable.values.function_source import (
    MOST_FIELDS,
    MOST_LEVELS,
    FunctionSource,
    dict_display,
    is_plain_name,
)
from raft.objects.durable.values.marks import RESERVED_KEYS, UNSET_FIELDS
from raft.objects.durable.values.models import ModelRecord
from raft.objects.durable.values.records import Record, Slot
from raft.objects.durable.values.scalars import Native, Text
from raft.objects.durable.values.specs import ValueTypeError

UNFIT: Final = (msgspec.ValidationError, ValueTypeError)

_FLOAT: Final = Annotated[float, msgspec.Meta(gt=-(2**53), lt=2**53)]
"""A larger one may have been stored as an int, whose digits must be kept."""
_MASK: Final = "_raft_unset"

Finish = Callable[[FunctionSource, str], str]
"""Adds the code for the expression of a decoded part, and returns the expression of its value."""


class _Step(NamedTuple):
    hint: Any
    finish: Finish | None = None


def reader_for(converter: Converter) -> Callable[[bytes], Any]:
    """Return a function that reads a row like `converter.load`. Call `converter.learn` first."""
    hint, finish = _step(converter, 0)
    decode = msgspec.msgpack.Decoder(hint).decode
    if finish is None:
        return decode
    source = FunctionSource("content")
    return source.function(finish(source, f"{source.constant(decode)}(content)"))


def fields_reader_for(
    converter: Record, wanted: list[Slot], checked: list[Slot], marks: list[str]
) -> Callable[[bytes], list[tuple[Any, ...]]]:
    """Return a function that reads an array of records, and gives the `wanted` fields of each.

    It also reads the `checked` fields, and skips all others. A record with one of `marks` is unfit.
    """
    slots = {each.name: each for each in (*wanted, *checked)}
    steps = {name: _step(each.converter, 1) for name, each in slots.items()}
    fields: list[Any] = [
        (f"field{at}", steps[name].hint, _field(converter, each, steps[name].hint))
        for at, (name, each) in enumerate(slots.items())
    ]
    for at, mark in enumerate(marks):
        fields.append((f"mark{at}", None, msgspec.field(name=mark, default=None)))
    row: Any = msgspec.defstruct("Row", fields, gc=False, kw_only=True)
    source = FunctionSource("content")
    decode = source.constant(msgspec.msgpack.Decoder(list[row]).decode)
    found, decoded = source.variable("[]"), source.variable()
    with source.block(f"for {decoded} in {decode}(content)"):
        values = {}
        for at, (name, (_, finish)) in enumerate(steps.items()):
            part = f"{decoded}.field{at}"
            values[name] = source.variable(finish(source, part)) if finish else part
        source.add(f"{found}.append(({', '.join(values[each.name] for each in wanted)},))")
    return source.function(found)


def _field(converter: Record, slot: Slot, hint: Any) -> Any:
    """Return a field for msgspec, with the value that it has in the rows from before it existed."""
    if slot.may_be_absent or not (content := converter.first_defaults.get(slot.stored_name)):
        return msgspec.field(name=slot.stored_name)
    default = partial(msgspec.msgpack.Decoder(hint).decode, content)
    return msgspec.field(name=slot.stored_name, default_factory=default)


def _step(converter: Converter, level: int) -> _Step:
    def load(source: FunctionSource, plain: str) -> str:
        return f"{source.constant(converter.load)}({plain}, {source.constant(READING)})"

    found = _inlined(converter, level + 1) if level < MOST_LEVELS else None
    return found or _Step(Any, load)


def _inlined(converter: Converter, level: int) -> _Step | None:
    if isinstance(converter, Native | Text) and not converter.reserved - {"NoneType"}:
        return _Step(_FLOAT if converter.kind == "float" else converter.classes[0])
    if isinstance(converter, Items) and type(converter) in (Items, Set):
        return _of_items(converter, level)
    if isinstance(converter, Record):
        return _of_record(converter, level)
    if converter.kind == "union" and not getattr(converter, "is_recursive", True):
        return _of_optional(converter, level)
    return None


def _of_items(converter: Items, level: int) -> _Step:
    hint, finish_item = _step(converter.items[0], level)

    def finish(source: FunctionSource, items: str) -> str:
        found = items
        if finish_item is not None:
            found = source.variable("[]")
            item = source.variable()
            with source.block(f"for {item} in {items}"):
                source.add(f"{found}.append({finish_item(source, item)})")
        return found if converter.cls is list else f"{source.constant(converter.cls)}({found})"

    is_finished = finish_item is None and converter.cls is list
    return _Step(list[hint], None if is_finished else finish)  # type: ignore[valid-type]


def _of_optional(converter: Converter, level: int) -> _Step | None:
    others = [each for each in converter.items if each.kind != "None"]
    if (
        len(converter.items) != 2
        or len(others) != 1
        or (inner := _step(others[0], level)).hint is Any
    ):
        return None
    if (finish_other := inner.finish) is None:
        return _Step(inner.hint | None)

    def finish(source: FunctionSource, decoded: str) -> str:
        value = source.variable(decoded)
        with source.block(f"if {value} is not None"):
            source.add(f"{value} = {finish_other(source, value)}")
        return value

    return _Step(inner.hint | None, finish)


def _of_record(converter: Record, level: int) -> _Step | None:
    """A model's mask depends on the fields of its row, so that must have exactly its own."""
    is_model = isinstance(converter, ModelRecord)
    names = [name for it in converter.slots for name in (it.name, it.stored_name)]
    is_odd = any(name.startswith("__") or not name.isidentifier() for name in names)
    if converter.is_recursive or is_odd or any(it.may_be_absent for it in converter.slots):
        return None
    fields: list[Any] = []
    finishes = {}
    for slot in converter.slots:
        hint, finishes[slot.name] = _step(slot.converter, level)
        field = msgspec.field(name=slot.stored_name) if is_model else _field(converter, slot, hint)
        fields.append((slot.name, hint, field))
    foreign = [] if is_model else sorted(converter.foreign.keys() - RESERVED_KEYS)
    ignored = {f"_raft_{at}": name for at, name in enumerate(foreign) if name.isidentifier()}
    fields += [(at, Any, msgspec.field(name=name, default=None)) for at, name in ignored.items()]
    if is_model:
        fields.append((_MASK, bytes, msgspec.field(name=UNSET_FIELDS, default=b"")))
    hint = msgspec.defstruct("Row", fields, gc=False, kw_only=True, forbid_unknown_fields=True)
    return _Step(hint, partial(_finish_record, converter, finishes, [*ignored]))


def _function_of(finish: Finish, most_fields: int = MOST_FIELDS) -> Callable[[Any], Any]:
    source = FunctionSource("decoded", most_fields)
    return source.function(finish(source, "decoded"))


def _record_function(
    converter: Record, finishes: dict[str, Finish | None], ignored: list[str]
) -> Callable[[Any], Any]:
    """Return a function that finishes one record. It loops over the fields of a wide one."""
    if len(finishes) <= MOST_FIELDS:
        return _function_of(partial(_finish_record, converter, finishes, ignored))
    functions = [(name, _function_of(finish, 0)) for name, finish in finishes.items() if finish]
    make = (
        converter.maker(_MASK)
        if isinstance(converter, ModelRecord)
        else converter.described.restore
    )
    is_in_dict = converter.described.is_in_dict
    assign: Any = setattr if converter.cls.__setattr__ is object.__setattr__ else object.__setattr__

    def finish_wide(row: msgspec.Struct) -> Any:
        values = asdict(row)
        for name, function in functions:
            values[name] = function(values[name])
        for name in ignored:
            del values[name]
        if not is_in_dict:
            return make(values)
        made = object.__new__(converter.cls)
        assign(made, "__dict__", values)
        return made

    return finish_wide


def _finish_record(
    converter: Record,
    finishes: dict[str, Finish | None],
    ignored: list[str],
    source: FunctionSource,
    decoded: str,
) -> str:
    """See `Finish`. The decoded Struct also has the `ignored` fields, which the class lacks."""
    if not source.reserve(len(finishes)):
        generate = partial(_record_function, converter, finishes, ignored)
        return f"{source.lazy_function(generate)}({decoded})"
    row = source.variable(decoded)
    values = {}
    for name, finish in finishes.items():
        part = source.attribute(row, name)
        values[name] = finish(source, part) if finish else part
    if isinstance(converter, ModelRecord):
        values[_MASK] = f"{row}.{_MASK}"
        return source.variable(f"{source.constant(converter.maker(_MASK))}({dict_display(values)})")
    if not converter.described.is_in_dict:
        return source.variable(
            f"{source.constant(converter.described.restore)}({dict_display(values)})"
        )
    made = source.variable(f"{source.constant(object.__new__)}({source.constant(converter.cls)})")
    if converter.cls.__setattr__ is object.__setattr__ and all(map(is_plain_name, values)):
        for name, value in values.items():
            source.add(f"{made}.{name} = {value}")
    else:
        assign = source.constant(object.__setattr__)
        source.add(f"{assign}({made}, '__dict__', {dict_display(values)})")
    return made
