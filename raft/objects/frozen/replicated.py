"""`Replicated`: the base of a class whose instance is a cluster's state."""

from __future__ import annotations

from raft.objects.base import ClusterObject
from raft.objects.frozen.machine import ObjectMachine
from raft.objects.frozen.plan import Plan, plan_of


class Replicated(ClusterObject):
    """The base of an attrs class whose fields are replicated, and changed by its commands.

    Each field has a default, and is an immutable value or a `Table` of such values. Give an
    instance wherever a state machine is wanted, and call it through a proxy. For a new class, use
    `Durable`.

    Three keywords of the class statement let it change while its data stays::

        class Hall(Replicated, version=2, renamed={"reserve": "book"}, retired=["cancel"]): ...

    - `version`: raise it when the body of a command changes; see `active_version`.
    - `renamed`: from the present name of a field, method or refusal to the one that it first had.
    - `retired`: fields, commands and refusals that are no longer used. Once all nodes run that
      code, such a field loses its content, and such a command is refused.
    """

    __slots__ = ()

    _machine: ObjectMachine | None

    @classmethod
    def _raft_plan(cls) -> Plan:
        return plan_of(cls)

    def _adapted(self) -> ObjectMachine:
        if self._machine is None:
            self._machine = ObjectMachine(self)
        return self._machine
