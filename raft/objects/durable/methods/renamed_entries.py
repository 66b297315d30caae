"""Warns of the entries in `renamed` that have no effect."""

from __future__ import annotations

import sys
from types import ModuleType

from twisted.logger import Logger

from raft.objects.base import renamed_in_bases
from raft.objects.durable.methods.plan import Plan
from raft.objects.durable.rows.declaration import annotated_names
from raft.objects.durable.values.job_names import all_names
from raft.objects.durable.values.models import converters_in

_log = Logger()


def warn_of_ineffective_entries(plan: Plan) -> None:
    """Log those that name nothing, and those of further bases that name stored data."""
    renamed = renamed_in_bases(plan.kind)
    if not renamed:
        return
    fields = {each.name for each in plan.fields}
    converters = [each.converter for each in plan.fields]
    converters += (
        it for op in plan.operations.values() for it in (op.result, *op.arguments.values())
    )
    used = {
        base
        for at in converters
        for it in converters_in(at)
        for c in it.classes
        for base in c.__mro__
    }
    # A name in the middle of a chain no longer exists.
    intermediate = {each.rpartition(".")[2] for each in renamed.values()}
    for entry in renamed:
        owner, _, name = entry.rpartition(".")
        class_names = all_names(owner or name, renamed)
        classes = [each for each in used if each.__name__ in class_names]
        if entry not in plan.kind._renamed and (classes or entry in fields):
            _log.warn(
                "{entry!r} is in `renamed` of a base class, but the names of stored data come from "
                "one class only. Unless it is already stored under its present name, list all "
                "entries in `renamed` of {kind}",
                entry=entry,
                kind=plan.name,
            )
        classes += _imported_classes(class_names)
        if owner:
            exists = any(hasattr(each, name) or name in annotated_names(each) for each in classes)
        else:
            exists = name in (*fields, *plan.operations, *(each.__name__ for each in classes))
        if not (exists or name in intermediate):
            _log.warn(
                "{entry!r} in `renamed` of {kind} names no field, method or class. Map the present "
                "name to the former one, and write a record's field as 'Class.field'",
                entry=entry,
                kind=plan.name,
            )


def _imported_classes(names: list[str]) -> list[type]:
    """Return the classes of these names in any module, since jobs and refusals are not declared."""
    modules = [each for each in list(sys.modules.values()) if type(each) is ModuleType]
    found = (vars(each).get(name) for each in modules for name in names)
    return [each for each in found if isinstance(each, type)]
