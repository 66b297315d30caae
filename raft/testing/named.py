"""Names of what another process is to import: a module, and what is at its top.

Nothing is unpickled there. Therefore a factory must stand at the top of a module.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Sequence
from types import ModuleType
from typing import Any, Final

import msgspec

from raft.errors import BadConfiguration


class Name(msgspec.Struct, frozen=True, array_like=True):
    """Where something is found: in which module, from which file, under what name."""

    module: str
    path: str
    qualname: str


def name_of(wanted: object, what: str, home: str) -> Name:
    """Return the name of `wanted`, its own or that in the module `home`.

    Raises:
        BadConfiguration: it has none that leads back to it; says what would do.
    """
    module = str(getattr(wanted, "__module__", "") or home)
    qualname = str(getattr(wanted, "__qualname__", ""))
    candidates = [(module, qualname)]
    if home in sys.modules:
        there = vars(sys.modules[home]).items()
        candidates += [(home, name) for name, each in there if each is wanted]
    for place, name in candidates:
        if name and place in sys.modules and _look_up(sys.modules[place], name) is wanted:
            path = str(getattr(sys.modules[place], "__file__", "") or "")
            return Name(place, path, name)
    raise BadConfiguration(
        f"{what} is {qualname or wanted!r} of {module or '?'}, "
        "which a fresh process cannot import; put it at the top of a module, or give processes=0"
    )


def _look_up(module: object, qualname: str) -> object:
    found = module
    for part in qualname.split("."):
        found = getattr(found, part, None)
    return found


class _Enough(BaseException):
    """A script that is imported has all that is wanted of it."""


_wanted: Final[list[tuple[ModuleType | None, list[str]]]] = []
"""What is being imported by `load`: a script and what is wanted of it; for a module None."""


def is_importing() -> bool:
    """Tell whether this process only imports what another one runs.

    What starts such processes asks it first: a script may call it without looking at `__name__`.
    The script is then run no further than its own process had come.
    """
    for script, names in _wanted:
        if script is not None and all(_look_up(script, name) is not None for name in names):
            raise _Enough
    return bool(_wanted)


def load(names: Sequence[Name | None]) -> list[Any]:
    """Import what `names` tell, None for None; by its file if a module is not on the path.

    Raises:
        ImportError: something is not there.
    """
    of_script = [name.qualname for name in names if name and name.module == "__main__"]
    modules: dict[str, Any] = {}
    found: list[Any] = []
    for name in names:
        if name is None:
            found.append(None)
            continue
        if name.module not in modules:
            modules[name.module] = _import(name, of_script)
        wanted = _look_up(modules[name.module], name.qualname)
        if wanted is None:
            raise ImportError(f"{name.qualname} is not in {name.path or name.module}")
        found.append(wanted)
    return found


def _import(name: Name, of_script: list[str]) -> Any:
    if name.module == "__main__":
        # What a script does under its own name is not done again.
        return _load_file("__raft_main__", name.path, of_script)
    _wanted.append((None, []))
    try:
        return importlib.import_module(name.module)
    except ModuleNotFoundError:
        return _load_file(name.module, name.path, [])
    finally:
        _wanted.pop()


def _load_file(module: str, path: str, wanted: list[str]) -> Any:
    spec = importlib.util.spec_from_file_location(module, path)
    if spec is None or spec.loader is None:
        raise ImportError(f"no module {module!r}, and no file {path!r}")
    found = importlib.util.module_from_spec(spec)
    sys.modules[module] = found
    _wanted.append((found if wanted else None, wanted))
    try:
        spec.loader.exec_module(found)
    except _Enough:
        pass
    finally:
        _wanted.pop()
    return found
