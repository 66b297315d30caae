"""The binding of an object's fields to a store."""

from __future__ import annotations

from typing import Any

from raft.errors import BadConfiguration
from raft.objects.durable.evolution import Evolution
from raft.objects.durable.plan import plan_of
from raft.objects.durable.shapes import Misfit
from raft.objects.durable.store import Store
from raft.objects.durable.unit import Field, ServedTable, Unit
from raft.objects.durable.values import READING, checked, pack
from raft.objects.table import MISSING, Table


class Served:
    """An object of the application whose fields read and write a store, through one `Unit`.

    Attributes:
        kind: the application's class. The object has a subclass of it while it is served.
        fields: the application's fields.
        hidden: an object with the fields that txraft keeps for itself, in the same store.
    """

    def __init__(self, instance: Any, hidden: type, store: Store) -> None:
        """Prepare to serve `instance`; raise `BadConfiguration` if its class cannot be stored."""
        self.kind: Any = type(instance)
        self.instance = instance
        self.plan = plan = plan_of(self.kind)
        self.unit = Unit(store)
        self.fields = plan.new_fields()
        self.evolution = Evolution(self.fields, self.kind._retired)
        members = {it.name: self._member(it, instance) for it in self.fields}
        metaclass: Any = type(self.kind)
        self._class = metaclass(plan.name, (self.kind,), {"__slots__": (), **members})
        own = {it.name: self._member(it, hidden()) for it in plan.new_fields(hidden)}
        self.hidden: Any = type(hidden.__name__, (), own)()

    def _member(self, field: Field, source: Any) -> property:
        """Encode the default of a field, and return the property that replaces it."""
        value, unit = getattr(source, field.name, Table() if field.is_table else MISSING), self.unit
        try:
            if value is MISSING:
                raise Misfit("give it a default")
            for key, row in value.items() if field.is_table else [(None, value)]:
                checked(field.node, row, plain := field.node.dump(row, READING, None))
                at = field.encode_key(key) if field.is_table else field.key
                field.initial.append((field.table, at, pack(plain)))
        except Misfit as error:
            raise BadConfiguration(f"{self.plan.name}.{field.name}: {error}") from error
        if field.is_table:
            table = ServedTable(unit, field)
            return property(lambda _: table)
        return property(lambda _: unit.get(field), lambda _, it: unit.write(field, field.key, it))

    def serve(self, machine: object) -> None:
        """Make the object's fields use the store, and its base class call `machine`."""
        object.__setattr__(self.instance, "__class__", self._class)
        object.__setattr__(self.instance, "_machine", machine)

    def release(self) -> None:
        """Give the object its own class and its initial fields back."""
        object.__setattr__(self.instance, "__class__", self.kind)

    def show(self, store: Store) -> None:
        """Let the fields read and write `store`, with the types that it has recorded."""
        self.unit.store = store
        self.evolution.follow(store)
