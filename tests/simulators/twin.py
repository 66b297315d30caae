"""The core's fast path beside its general step, which a copy of the server takes [RULES O1]."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from attrs import fields, has

from raft.core import roles
from raft.core.events import Event
from raft.core.log import Log
from raft.core.outputs import Outputs
from raft.core.progress import Progress
from raft.core.server import PendingOutputs, Server

Violated = Callable[[str, str], object]
"""Is called with a rule, and how it is broken."""

_NAMES: dict[type, tuple[str, ...]] = {
    kind: tuple(each.name for each in fields(kind) if each.name != "pending")
    for kind in (
        *(Server, Log, Progress, roles.Follower, roles.Leader, roles.ReadRound, roles.CatchUp),
        *(roles.ForwardedRead, roles.LeadershipTransfer, roles.Departure),
    )
}
"""The fields of the classes that a step changes."""
_CHANGING = {list, deque, dict, *_NAMES}


def _copied(value: Any) -> Any:
    kind = type(value)
    if kind is dict:
        return {key: it if type(it) is int else _copied(it) for key, it in value.items()}
    if kind is list or kind is deque:
        return value.copy()
    copy = object.__new__(kind)
    for name in _NAMES.get(kind) or _NAMES[Server]:
        each = getattr(value, name)
        setattr(copy, name, _copied(each) if type(each) in _CHANGING else each)
    return copy


def differences(short: Any, general: Any, path: str) -> Iterator[str]:
    """Yield each field in which the two differ."""
    if short == general:
        return
    if type(short) is type(general) and has(type(short)):
        for each in fields(type(short)):
            name = each.name
            yield from differences(getattr(short, name), getattr(general, name), f"{path}.{name}")
    else:
        yield f"{path} is {short!r}, not {general!r}"


def fast_step(
    server: Server, event: Event | None, now: float, violated: Violated
) -> Outputs | None:
    """Return `server.fast_step`; it must do as the general step does, or nothing at all."""
    twin = _copied(server)
    twin.pending = PendingOutputs(1)
    outputs = server.fast_step(event, now)
    expected = None if outputs is None else twin.step([event] if event else [], now)
    # It is the scratch paper of one step.
    twin.pending = server.pending
    if found := [*differences(outputs, expected, "outputs"), *differences(server, twin, "server")]:
        violated("O1", f"{server.id} after {event}: {'; '.join(found)}")
    return outputs


def step(server: Server, events: Sequence[Event], now: float, violated: Violated) -> Outputs:
    """Take a step as a node does: by the fast path if possible."""
    if len(events) < 2:
        outputs = fast_step(server, events[0] if events else None, now, violated)
        if outputs is not None:
            return outputs
    return server.step(events, now)
