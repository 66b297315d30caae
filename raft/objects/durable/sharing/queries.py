"""Starts the search for the queries of a served object."""

from __future__ import annotations

from collections.abc import Container
from functools import cached_property

from raft.objects.durable.methods.operations import Operation
from raft.objects.durable.serving.served import Served
from raft.objects.durable.sharing.search import Place, Scope, Sharing, search, written_by
from raft.objects.durable.values.models import nodes_in
from raft.objects.durable.values.nodes import Node


class Searches:
    """Examines the queries of one object, each when it is first needed."""

    def __init__(self, served: Served) -> None:
        self._served = served

    def of(self, query: Operation) -> Sharing:
        """Search for what a query shares with other calls."""
        classes = _classes_in(*query.arguments.values())
        return search(self._scope, query.function, classes, self._written)

    @cached_property
    def _scope(self) -> Scope:
        served = self._served
        fields = {
            each.name: _classes_in(each.node, each.key_node if each.is_table else each.node)
            for each in served.fields
        }
        fields |= {it.name: fields[it.field.name] for it in served.indexes.definitions.values()}
        return Scope(served.instance, served.kind, fields)

    @cached_property
    def _written(self) -> Container[Place] | None:
        return written_by(self._scope, [each.function for each in self._served.operations])


def _classes_in(*nodes: Node) -> list[type]:
    return [kind for node in nodes for each in nodes_in(node) for kind in each.classes]
