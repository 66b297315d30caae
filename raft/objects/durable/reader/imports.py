"""The modules of the application that belong to one release of a class."""

from __future__ import annotations

import sys
from functools import lru_cache
from types import FunctionType, ModuleType
from typing import Any

from raft.objects.isolation.libraries import is_application


@lru_cache(16)
def modules_used_by(kind: type) -> dict[str, dict[str, Any]]:
    """Return the variables of the modules of a class, and of all that those import in turn.

    `sys.modules` would not do, because a test may have imported another release too.
    """
    found: dict[str, dict[str, Any]] = {}
    names = {each.__module__ for each in kind.__mro__}
    seen = {*names}
    while names:
        variables = getattr(sys.modules.get(name := names.pop()), "__dict__", {})
        file = variables.get("__file__") or "<none>"
        if is_application(name, file, kind.__module__):
            found[name] = variables
            names |= {*map(_module_of, list(variables.values()))} - seen
            seen |= names
    return found


def class_at(module: str, path: str) -> type | None:
    """Return the class with that qualified name in an imported module, or None."""
    found: object = sys.modules.get(module)
    for name in path.split("."):
        found = getattr(found, name, None)
    return found if isinstance(found, type) else None


def _module_of(value: Any) -> str:
    # `isinstance` would evaluate a lazy object, such as Django's settings.
    if type(value) is ModuleType:
        return str(vars(value).get("__name__"))
    owner = value if issubclass(type(value), type | FunctionType) else type(value)
    return str(getattr(owner, "__module__", None))
