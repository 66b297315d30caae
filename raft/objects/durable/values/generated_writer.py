"""Generates the function that gives the plain form of a row or a result.

It converts the parts that have exactly their annotated types, and leaves each other part to its
converter. After an exception the general path converts the whole value, and names the place.
A record for which the function has no room is left to its converter too.
"""

from __future__ import annotations

from datetime import UTC, datetime, time
from decimal import Decimal

import msgspec

from raft.objects.durable.values.containers import Items
from raft.objects.durable.values.converters import Converter, Dump
from raft.objects.durable.values.function_source import MOST_LEVELS, FunctionSource, dict_display
from raft.objects.durable.values.models import ModelRecord
from raft.objects.durable.values.pydantic_support import set_fields
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.scalars import Native, Text
from raft.objects.durable.values.unions import Union


def writer_for(converter: Converter, is_json: bool = False) -> Dump:
    """Return an equivalent of `converter.dump`, but not for arguments, jobs or unknown fields.

    `is_json` must be that of the `Dumping` with which it is called.
    """
    if all(isinstance(each, Native) for each in _inlined(converter)):
        return converter.dump
    source = FunctionSource("value, how, old")
    with source.block("try"):
        source.add(f"return {_write(source, converter, source.variable('value'), 0, is_json)}")
    source.add("except MemoryError: raise")
    source.add("except Exception: pass")
    return source.function(f"{source.constant(converter.dump)}(value, how, old)")


def _inlined(converter: Converter) -> list[Converter]:
    """Return those of a converter or of its members whose work the generated code can do."""
    if "dump" in vars(converter):
        # It has a constraint.
        return []
    if isinstance(converter, Union):
        return [each for each in converter.members_by_class() if _inlined(each) == [each]]
    if isinstance(converter, ModelRecord) and (
        converter.allows_extras or converter.model.uses_enum_values
    ):
        return []
    if isinstance(converter, Record):
        return [converter] if converter.is_regular else []
    return [converter] if type(converter) in (Native, Text, Items) else []


def _write(
    source: FunctionSource, converter: Converter, name: str, level: int, is_json: bool
) -> str:
    """Add the code that replaces the variable `name` with its plain form, and return `name`."""
    keyword = "if"
    for each in _inlined(converter) if level < MOST_LEVELS else ():
        if isinstance(each, Record) and not source.reserve(len(each.slots)):
            continue
        with source.block(f"{keyword} {_condition(source, each, name)}"):
            plain = _plain(source, each, name, level + 1, is_json)
            source.add("pass" if plain == name else f"{name} = {plain}")
        keyword = "elif"
    source.add(f"{keyword} {name} is {source.constant(msgspec.UNSET)}: raise LookupError")
    with source.block(f"elif type({name}) is not {source.constant(converter.exact)}"):
        source.add(f"{name} = {source.constant(converter.dump)}({name}, how, None)")
    return name


def _condition(source: FunctionSource, converter: Converter, name: str) -> str:
    """Return the condition under which `_plain` is right, and nothing needs a check."""
    tests = [f"type({name}) is {source.constant(converter.classes[0])}"]
    if converter.classes[0] in (datetime, time):
        tests.append(f"({name}.tzinfo is {source.constant(UTC)} or {name}.tzinfo is None)")
    if isinstance(converter, Record) and converter.allowed_attributes is not None:
        tests.append(f"{source.constant(converter.allowed_attributes.issuperset)}({name}.__dict__)")
    if isinstance(converter, ModelRecord):
        declared = source.constant({each.name for each in converter.slots})
        tests.append(f"{declared} <= {source.constant(set_fields)}({name})")
    return " and ".join(tests)


def _plain(
    source: FunctionSource, converter: Converter, name: str, level: int, is_json: bool
) -> str:
    """Add the code for the parts of a value, and return the expression of its plain form."""
    if isinstance(converter, Record):
        parts = {}
        for slot in converter.slots:
            part = source.variable(source.attribute(name, slot.name))
            key = slot.name if is_json else slot.stored_name
            parts[key] = _write(source, slot.converter, part, level, is_json)
        return dict_display(parts)
    if isinstance(converter, Items):
        found = source.variable("[]")
        item = source.variable()
        with source.block(f"for {item} in {name}"):
            source.add(
                f"{found}.append({_write(source, converter.items[0], item, level, is_json)})"
            )
        return f"tuple({found})"
    if isinstance(converter, Text):
        convert = str if converter.classes[0] is Decimal else msgspec.to_builtins
        return f"{source.constant(convert)}({name})"
    return name
