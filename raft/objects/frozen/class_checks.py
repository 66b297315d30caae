"""Checks that refuse a replicated class at the start, because it would lose state later."""

from __future__ import annotations

import dis
import inspect
from collections import deque
from collections.abc import Iterator
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import pairwise
from types import CodeType
from typing import Any, Final

from zope.interface import providedBy

from raft.errors import BadConfiguration
from raft.interfaces import IStateMachine
from raft.objects.frozen import migration_checks
from raft.objects.frozen.plan import Plan, cached_names
from raft.objects.frozen.retired import unusable_fields
from raft.objects.frozen.schema import Schema
from raft.objects.methods import Method
from raft.objects.table import Table

_CONTAINERS: Final = (dict, list, set, deque, bytearray, Table)
_DATA: Final = (*_CONTAINERS, int, float, str, bytes, tuple, Decimal, date, time, timedelta)
NO_FIELD: Final = (
    "is no field, so no snapshot would hold it; write @attrs.define above the class, and give the "
    "attribute an annotation and a default. If it is local to a node, let its name begin with _"
)


def check_instance(plan: Plan, instance: Any) -> None:
    """Raise `BadConfiguration` if the object would lose state, or has an unused interface.

    It would lose data attributes that are not fields. A node ignores any state machine interface
    that the class declares.
    """
    for interface in providedBy(instance):
        if interface.extends(IStateMachine):
            raise BadConfiguration(
                f"{plan.name} declares {interface.__name__}, which a node does not use in a "
                "replicated class; remove it, or write a state machine by hand"
            )
    for field in plan.fields:
        if not hasattr(instance, field.name):
            raise BadConfiguration(
                f"{plan.name}.__init__ does not set the field {field.name}; let it call "
                "self.__attrs_init__(), or remove it"
            )
    known = {*cached_names(type(instance)), *(each.name for each in plan.fields)}
    # A class without fields probably lacks `@define`, and keeps its state in private attributes.
    local = "__" if all(each.is_hidden for each in plan.fields) else "_"
    for name, value in vars(instance).items() if has_dict(instance) else ():
        is_exempt = name in known or name.startswith(local)
        if isinstance(value, _DATA) and not (is_exempt or is_descriptor(type(instance), name)):
            raise BadConfiguration(f"{plan.name}.{name} {NO_FIELD}")
    declared = {
        name
        for kind in type(instance).__mro__
        for name, annotation in inspect.get_annotations(kind).items()
        if "ClassVar" in str(annotation)
    }
    for name, value in inspect.getmembers_static(type(instance)):
        # A container with content, a name in capitals or a ClassVar is not meant as state.
        is_empty = isinstance(value, _CONTAINERS) and not value and not name.isupper()
        if is_empty and not name.startswith("_") and name not in declared:
            raise BadConfiguration(f"{plan.name}.{name} {NO_FIELD}")


def has_dict(instance: object) -> bool:
    """Return whether the object itself has a `__dict__`, whatever its `__getattr__` returns."""
    return type(instance).__dictoffset__ != 0


def is_descriptor(kind: type, name: str) -> bool:
    """Return whether the class has a descriptor without a setter under `name`.

    Such a descriptor, as of a caching decorator, may keep its value in the instance.
    """
    member = inspect.getattr_static(kind, name, None)
    return not isinstance(member, Method) and inspect.ismethoddescriptor(member)


def check_retired(plan: Plan, kind: type, stored: Schema) -> None:
    """Raise `BadConfiguration` if a command that `stored` lacks uses a field that is retired now.

    The switch from the schema `stored` would erase the field before the command could run. The
    command may be retired too, if the cluster has left out the release in which it moved the data.
    """
    erased = _erased(plan, stored)
    for each in plan.operations.values() if erased else ():
        if not each.is_command or each.stored_name in stored.commands:
            continue
        is_new = each.stored_name in plan.schema.commands
        used = set(_names_used(kind, each.function, set(), with_guarded=not is_new))
        for name in filter(used.__contains__, erased):
            if is_new:
                raise BadConfiguration(
                    f"{plan.name}.{name} is retired, and the new command {each.name} uses it; the "
                    "switch would erase the field before that command can run. Move the data in "
                    "a @migration instead"
                )
            raise BadConfiguration(
                f"the switch would erase {plan.name}.{name}, and the retired command "
                f"{each.name} still uses it. Delete that command; if it has to move the data "
                "first, upgrade to a release in which it is not retired"
            )


def check_version_guards(plan: Plan, kind: type) -> None:
    """Raise `BadConfiguration` if a command would fail at a retired field.

    A command that names `active_version` is assumed to avoid that use.
    """
    schema = plan.schema
    retired = {each.name for each in plan.fields if each.stored_name in unusable_fields(schema)}
    for each in plan.operations.values() if retired else ():
        used = set(_names_used(kind, each.function, set(), with_guarded=True))
        is_served = each.is_command and each.stored_name in schema.commands
        if is_served and used & retired and "active_version" not in used:
            raise BadConfiguration(
                f"{plan.name}.{min(used & retired)} is retired in version {schema.version}, but "
                f"the command {each.name} uses it, and would fail. Let that command itself check "
                "self.active_version, or retire it"
            )


def check_reused_names(plan: Plan, stored: Schema) -> None:
    """Raise `BadConfiguration` if a field has the name of one that is unusable under `stored`.

    A write to a new field is discarded under an older schema, but one to that name would fail.
    """
    for name in sorted(unusable_fields(stored) & plan.schema.state.keys()):
        raise BadConfiguration(
            f"{plan.name}.{name} was retired in version {stored.version} of the stored data, and a "
            "class with a migration cannot use such a name again; keep it retired, and give a new "
            "field another name. If the switch to that version has stopped the nodes, skip it "
            "first, with `raft skip`"
        )


def _erased(plan: Plan, stored: Schema) -> list[str]:
    """Return the names of the fields that the switch from `stored` erases."""
    return [
        each.name
        for each in plan.fields
        if each.stored_name in stored.state and each.stored_name not in plan.schema.state
    ]


def check_retired_fields(plan: Plan, stored: Schema) -> None:
    """Raise `BadConfiguration` if a migration is due, and `stored` never knew a retired field.

    That field was added and retired in releases that the cluster has left out. The switch would
    erase what the migration writes to it.
    """
    unknown = {*plan.schema.retired} - {*stored.state, *stored.retired}
    for each in plan.fields if migration_checks.due(stored, plan.schema) else ():
        if each.stored_name in unknown:
            raise BadConfiguration(
                f"{plan.name}.{each.name} is retired, and the release that wrote the data left no "
                "record of it, so the migration could lose what it writes there. First switch to "
                "a release that has this field and does not need this migration, or that does not "
                "retire the field; or delete the field if no migration uses it"
            )


def _names_used(kind: type, function: Any, seen: set[str], with_guarded: bool) -> Iterator[str]:
    """Yield the attributes of `self` that a method and its helpers use.

    One that reads `active_version` is assumed to guard its uses, and counts only `with_guarded`.
    """
    code = getattr(inspect.unwrap(function), "__code__", None)
    names = set(_names_in(code, code.co_varnames[0])) if code and code.co_argcount else ()
    for name in () if "active_version" in names and not with_guarded else names:
        if name not in seen:
            seen.add(name)
            yield name
            member = inspect.getattr_static(kind, name, None)
            if isinstance(member, Method):
                yield from _names_used(kind, member.function, seen, with_guarded)
            elif isinstance(member, property) or inspect.isfunction(member):
                yield from _names_used(kind, getattr(member, "fget", member), seen, with_guarded)


def _names_in(code: CodeType, own: str) -> Iterator[str]:
    # An augmented assignment copies `self` before it reads the attribute.
    ignored = ("EXTENDED_ARG", "COPY")
    steps = (each for each in dis.get_instructions(code) if each.opname not in ignored)
    for first, second in pairwise(steps):
        loaded = first.argval[-1:] if isinstance(first.argval, tuple) else (first.argval,)
        # From CPython 3.12 on, `super().name` loads `self` too. All versions must find the same.
        is_attribute = second.opname.endswith(("_ATTR", "_METHOD")) and "SUPER" not in second.opname
        if loaded == (own,) and is_attribute:
            yield second.argval
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from _names_in(each, own)
