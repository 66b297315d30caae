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
from raft.objects.durable.values.function_source import MOST_LEVELS, FunctionSource, dict_display
from raft.objects.durable.values.models import ModelRecord
from raft.objects.durable.values.nodes import Dump, Node
from raft.objects.durable.values.pydantic_support import set_fields
from raft.objects.durable.values.records import Record
from raft.objects.durable.values.scalars import Native, Text
from raft.objects.durable.values.unions import Union


def writer_for(node: Node, is_json: bool = False) -> Dump:
    """Return an equivalent of `node.dump`, but not for arguments, jobs or unknown fields.

    `is_json` must be that of the `Dumping` with which it is called.
    """
    if all(isinstance(each, Native) for each in _inlined(node)):
        return node.dump
    source = FunctionSource("value, how, old")
    with source.block("try"):
        source.add(f"return {_write(source, node, source.variable('value'), 0, is_json)}")
    source.add("except MemoryError: raise")
    source.add("except Exception: pass")
    return source.function(f"{source.constant(node.dump)}(value, how, old)")


def _inlined(node: Node) -> list[Node]:
    """Return those of a converter or of its members whose work the generated code can do."""
    if "dump" in vars(node):
        # It has a constraint.
        return []
    if isinstance(node, Union):
        return [each for each in node.members_by_class() if _inlined(each) == [each]]
    if isinstance(node, ModelRecord) and (node.allows_extras or node.model.uses_enum_values):
        return []
    if isinstance(node, Record):
        return [node] if node.is_regular else []
    return [node] if type(node) in (Native, Text, Items) else []


def _write(source: FunctionSource, node: Node, name: str, level: int, is_json: bool) -> str:
    """Add the code that replaces the variable `name` with its plain form, and return `name`."""
    keyword = "if"
    for each in _inlined(node) if level < MOST_LEVELS else ():
        if isinstance(each, Record) and not source.reserve(len(each.slots)):
            continue
        with source.block(f"{keyword} {_condition(source, each, name)}"):
            plain = _plain(source, each, name, level + 1, is_json)
            source.add("pass" if plain == name else f"{name} = {plain}")
        keyword = "elif"
    source.add(f"{keyword} {name} is {source.constant(msgspec.UNSET)}: raise LookupError")
    with source.block(f"elif type({name}) is not {source.constant(node.exact)}"):
        source.add(f"{name} = {source.constant(node.dump)}({name}, how, None)")
    return name


def _condition(source: FunctionSource, node: Node, name: str) -> str:
    """Return the condition under which `_plain` is right, and nothing is doubtful."""
    tests = [f"type({name}) is {source.constant(node.classes[0])}"]
    if node.classes[0] in (datetime, time):
        tests.append(f"({name}.tzinfo is {source.constant(UTC)} or {name}.tzinfo is None)")
    if isinstance(node, Record) and node.allowed_attributes is not None:
        tests.append(f"{source.constant(node.allowed_attributes.issuperset)}({name}.__dict__)")
    if isinstance(node, ModelRecord):
        declared = source.constant({each.name for each in node.slots})
        tests.append(f"{declared} <= {source.constant(set_fields)}({name})")
    return " and ".join(tests)


def _plain(source: FunctionSource, node: Node, name: str, level: int, is_json: bool) -> str:
    """Add the code for the parts of a value, and return the expression of its plain form."""
    if isinstance(node, Record):
        parts = {}
        for slot in node.slots:
            part = source.variable(source.attribute(name, slot.name))
            key = slot.name if is_json else slot.stored_name
            parts[key] = _write(source, slot.node, part, level, is_json)
        return dict_display(parts)
    if isinstance(node, Items):
        found = source.variable("[]")
        item = source.variable()
        with source.block(f"for {item} in {name}"):
            source.add(f"{found}.append({_write(source, node.items[0], item, level, is_json)})")
        return f"tuple({found})"
    if isinstance(node, Text):
        convert = str if node.classes[0] is Decimal else msgspec.to_builtins
        return f"{source.constant(convert)}({name})"
    return name
