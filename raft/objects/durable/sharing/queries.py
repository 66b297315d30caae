"""Starts the search for the queries of a served object."""

from __future__ import annotations

from functools import cached_property

from raft.objects.durable.methods.operations import Operation
from raft.objects.durable.serving.served import Served
from raft.objects.durable.sharing.other_packages import PACKAGE_STEPS
from raft.objects.durable.sharing.search import (
    MayChange,
    Scope,
    Sharing,
    changes_by,
    conflict,
    search,
)
from raft.objects.durable.values.converters import Converter
from raft.objects.durable.values.models import converters_in


class Searches:
    """Examines the queries of one object, each when it is first needed."""

    def __init__(self, served: Served) -> None:
        self._served = served
        self._changes: dict[int, MayChange] = {}

    def of(self, query: Operation) -> Sharing:
        """Search for what a query shares with other calls."""
        classes = _classes_in(*query.arguments.values())
        found = search(self._scope, query.function, classes)
        if not found.obstacle:
            # Other packages need not be read for a query that reads nothing that they might change.
            found.obstacle = conflict(
                found, self._changes_within(PACKAGE_STEPS if found.exposed else 0)
            )
        return found

    @cached_property
    def _scope(self) -> Scope:
        served = self._served
        fields = {
            each.name: _classes_in(
                each.converter, each.key_converter if each.is_table else each.converter
            )
            for each in served.fields
        }
        fields |= {it.name: fields[it.field.name] for it in served.indexes.definitions.values()}
        return Scope(served.instance, served.kind, fields)

    def _changes_within(self, package_steps: int) -> MayChange:
        if package_steps not in self._changes:
            methods = [each.function for each in self._served.operations]
            self._changes[package_steps] = changes_by(self._scope, methods, package_steps)
        return self._changes[package_steps]


def _classes_in(*converters: Converter) -> list[type]:
    return [
        kind
        for converter in converters
        for each in converters_in(converter)
        for kind in each.classes
    ]
