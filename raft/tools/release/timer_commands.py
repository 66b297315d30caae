"""Finds the commands for which a release can start a timer or a pass."""

from __future__ import annotations

from typing import Final

from raft.objects.durable.reader.names import mentioned_names, reachable_from
from raft.objects.durable.rows.declaration import own_classes
from raft.objects.durable.serving.served import Served

_DYNAMIC: Final = frozenset({"getattr", "attrgetter", "vars", "eval", "exec"})


def timer_commands(served: Served, commands: set[str]) -> set[str]:
    """Return those of `commands` that the code may give to `start_timer` or `start_pass`.

    It leaves out a command only if no code names it, and none looks up names at run time.
    """
    kind = served.kind
    members = [it for each in own_classes(kind) for it in vars(each).values()]
    reached = reachable_from([*members, *served.local.attributes.values()], kind)
    names = mentioned_names([*members, *reached.functions], kind.__module__.partition(".")[0])
    if not names.isdisjoint(_DYNAMIC):
        return commands
    return commands & names
