"""Finds the optional interfaces whose methods a class has, but which it does not declare.

A node calls none of those methods, so ticks, switches or wake-ups would silently never come.
"""

from __future__ import annotations

import inspect
from typing import Any, Final

from raft.interfaces import (
    IEncodedStateMachine,
    IGradualStateMachine,
    ILongQueryStateMachine,
    IOnDiskStateMachine,
    IPreparingStateMachine,
    IQueueingStateMachine,
    IQuotaStateMachine,
    IRevivedStateMachine,
    ISchemaStateMachine,
    ITimedStateMachine,
    IVersionedStateMachine,
    IWaitingStateMachine,
)
from raft.replica.machine import Machine, is_built_in

_SIGNS: Final[dict[Any, tuple[str, ...]]] = {
    IEncodedStateMachine: ("decoding", "encoded_answer"),
    IGradualStateMachine: ("restoring",),
    ILongQueryStateMachine: ("quick_query", "read_view"),
    IOnDiskStateMachine: ("open", "begin", "commit", "close"),
    IPreparingStateMachine: ("prepare",),
    IQueueingStateMachine: ("only_queues",),
    IQuotaStateMachine: ("used_bytes", "quota_bytes", "inherited_bytes"),
    IRevivedStateMachine: ("revived",),
    ISchemaStateMachine: ("check_schema", "switch_schema"),
    ITimedStateMachine: ("wants_tick", "tick"),
    IVersionedStateMachine: ("version", "switch"),
    IWaitingStateMachine: ("awaits", "changed"),
}
_COMMON_WORDS: Final = (IOnDiskStateMachine, IPreparingStateMachine, IGradualStateMachine)
"""An application may have methods with these names for itself, so the parameters must match too."""


def undeclared_interface(machine: object) -> str:
    """Return a message if `machine` has the members of an interface that it lacks, or else ""."""
    resolved = Machine(machine)
    if resolved.class_machine is not None:
        return ""
    kind = type(machine)
    # A subclass of the key-value store inherits such members, and is meant to have no versions.
    classes = [each for each in kind.__mro__ if not is_built_in(each)]
    own = {name for each in classes for name in vars(each)}
    if classes == list(kind.__mro__):
        own.update(getattr(machine, "__dict__", ()))
    for interface, names in _SIGNS.items():
        if own.issuperset(names) and not resolved.provides(interface) and _fits(machine, interface):
            return (
                f"{kind.__module__}.{kind.__qualname__} has {', '.join(names)}, but no node uses "
                f"them, because the class lacks @implementer({interface.__name__}). Add that, or "
                "rename what is meant for something else"
            )
    return ""


def _fits(machine: Any, interface: Any) -> bool:
    if interface is IVersionedStateMachine:
        # With version 1, there is nothing to switch to.
        return type(machine.version) is int and machine.version > 1 and callable(machine.switch)
    if interface not in _COMMON_WORDS:
        return True
    name = "commit" if interface is IOnDiskStateMachine else _SIGNS[interface][0]
    method = getattr(machine, name)
    parameters = tuple(inspect.signature(method).parameters) if inspect.ismethod(method) else ()
    return parameters == tuple(interface[name].positional)
