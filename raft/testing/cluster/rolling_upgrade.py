"""Checks that a new release of a hand-written state machine is like the former until its switch.

Otherwise a node of the previous release would diverge or stop, and so would a rollback.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, get_args

import msgspec

from raft.codec import Codec
from raft.errors import UnknownCommand
from raft.replica import Replica
from raft.replica.machine import CommandContext, is_built_in
from raft.replica.snapshot_format import read_chunks
from raft.testing.machine_fault import MachineFault, first_difference, table
from raft.testing.on_disk import disks_for
from raft.testing.states import States

Release = tuple[Callable[..., Any], Codec]


def check_releases(node: Replica, former: Release, new: Release) -> None:
    """Raise `MachineFault` if the `new` release cannot share a cluster with the `former` one.

    `node` runs the previous release. Only a release with a later version promises that it can.
    """
    version = getattr(new[0], "version", None)
    if node.class_machine is not None or is_built_in(type(node.machine)):
        return
    if type(version) is not int or version <= node.versions.newest:
        return
    with _restored(node, new) as (upgraded, _):
        if upgraded is None or not upgraded.versions.has_any:
            return
        with _restored(node, former) as (one, states), _restored(upgraded, former) as (other, _):
            if one is not None:
                _compare(one, other, states)
    known = {_tag(each) for each in _structs(former[1])}
    for kind in _structs(new[1]) if known else ():
        if _tag(kind) not in known:
            _try_new_type(kind, node, new)


@contextmanager
def _restored(source: Replica, release: Release) -> Iterator[tuple[Replica | None, States]]:
    """Yield a replica of `release` with the state of `source`, or None if it cannot have that."""
    factory, codec = release
    with disks_for(factory) as disks:
        replica: Replica | None = None
        with suppress(Exception):
            made = Replica(disks.new() if disks else factory(), codec)
            # One that has its files in a fixed place may share them with a node.
            if made.class_machine is None and not made.is_on_disk:
                meta, chunks = source.snapshot()
                if (content := read_chunks(chunks)) is not None:
                    made.restore(meta, content)
                    replica = made
        yield replica, States(None, disks)


def _compare(one: Replica, other: Replica | None, states: States) -> None:
    rows = ""
    if other is not None:
        before, after = states.of(one.machine), states.of(other.machine)
        if not states.differ(before, after):
            return
        labels = "from its own snapshot", "from the new one"
        rows = table([*zip(labels, first_difference(before, after), strict=True)]) + "\n\n"
    raise MachineFault(
        "snapshot",
        f"the previous release cannot restore a snapshot of the new one:\n\n{rows}Until the "
        f"switch, snapshot() must write the format of version {one.versions.active}; let it follow "
        "active_version.",
    )


def _try_new_type(kind: Any, node: Replica, new: Release) -> None:
    """Raise `MachineFault` if a new type of command has an outcome of its own before the switch."""
    with _restored(node, new) as (early, states), _restored(node, new) as (late, _):
        if early is None or late is None:
            return
        late.versions.switch(late.versions.newest, late.last_applied + 1)
        before, outcome = states.of(early.machine), _outcome(early, kind)
        # A type that changes nothing, and has the same outcome in both versions, may be a query.
        is_command = outcome != _outcome(late, kind) or states.of(early.machine) != before
        if is_command and outcome[:1] != (UnknownCommand,):
            raise MachineFault(
                "result",
                f"the previous release cannot decode {kind.__name__}, so one such command before "
                "the switch makes the nodes diverge. While active_version is "
                f"{early.versions.active}, apply() must raise raft.UnknownCommand for it.",
            )


def _outcome(replica: Replica, kind: Any) -> tuple[object, ...]:
    """Apply a command whose fields are all None; return the type and reason of its error, or ()."""
    try:
        command = kind(**{each.name: None for each in msgspec.structs.fields(kind)})
        replica.machine.apply(command, CommandContext(replica.seed, replica.last_applied + 1))
    except UnknownCommand:
        return (UnknownCommand,)
    except Exception as error:
        return type(error), getattr(error, "reason", None)
    return ()


def _structs(codec: Codec) -> list[Any]:
    kinds = get_args(codec._command_type) or (codec._command_type,)
    return [it for it in kinds if isinstance(it, type) and issubclass(it, msgspec.Struct)]


def _tag(kind: Any) -> object:
    return kind.__struct_config__.tag
