"""Finds an index whose function reads the clock or random numbers.

That is refused only in the application's own code, because a library may read them to log.
"""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any, Final

from raft.errors import CommandError
from raft.objects.durable.indexes.definition import Definition
from raft.objects.isolation.libraries import is_application
from raft.runtime.profiling import set_profile

WATCHED_EVENTS: Final = 2000
"""How many calls and returns are watched. That is slow, and may delay an interrupt."""
_IMPURE_BUILTINS: Final = frozenset(
    {"datetime.now", "datetime.utcnow", "datetime.today", "date.today", "time", "time_ns"}
    | {"monotonic", "Random.random", "Random.getrandbits", "urandom"}
)


def watch_purity(definition: Definition, own_module: str) -> None:
    """Watch the first calls of an index's function; let all fail if one uses such a built-in."""
    function = definition.function
    events_left = WATCHED_EVENTS
    used: list[str] = []

    def observe(frame: FrameType, event: str, called: Any) -> None:
        nonlocal events_left
        events_left -= 1
        if events_left <= 0:
            # Not `set_profile`, whose protection this event still needs.
            sys.setprofile(None)
        if event == "c_call" and called.__qualname__ in _IMPURE_BUILTINS:
            definition.is_impure = True
            module = frame.f_globals.get("__name__", "")
            if is_application(module, frame.f_code.co_filename, own_module):
                used.append(called.__name__)

    def watched(key: object, row: object) -> object:
        found = None
        if sys.getprofile() is not None:
            found = function(key, row)
        elif not used:
            try:
                set_profile(observe)
                found = function(key, row)
            finally:
                set_profile(None)
                if events_left <= 0 and not used:
                    definition.function = function
        if used:
            raise CommandError(
                "bad-value",
                f"the function of the index {definition.name} uses `{used[0]}`, but runs only when "
                "a row changes; index a stored date, and compare it with range()",
            )
        return found

    definition.function = watched
