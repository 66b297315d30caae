"""References by which a fresh process imports a factory, codec or function.

Nothing is pickled, so the object must be defined at the top level of a module.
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
    """The location of an object: its module, the module's file, and its qualified name."""

    module: str
    path: str
    qualname: str


def name_of(wanted: object, what: str, home: str) -> Name:
    """Return an importable name for `wanted`: its own, or one bound in the module `home`.

    Raises:
        BadConfiguration: no name refers to it. The message gives the remedy.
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


class _ImportComplete(BaseException):
    """Aborts the import of a script once it has defined all the required names."""


_wanted: Final[list[tuple[ModuleType | None, list[str]]]] = []
"""The imports in progress in `load`: (script, required names), or (None, []) for a module."""


def is_importing() -> bool:
    """Return whether this process is importing a module or script on behalf of its parent.

    A function that starts such processes calls this first, so a script may call that function
    without a `__name__` guard. Once the script has defined the required names, its import is
    aborted here.
    """
    for script, names in _wanted:
        if script is not None and all(_look_up(script, name) is not None for name in names):
            raise _ImportComplete
    return bool(_wanted)


def load(names: Sequence[Name | None]) -> list[Any]:
    """Import and return the objects that `names` refer to, with None for each name that is None.

    A module that is not on the import path is loaded from its file.

    Raises:
        ImportError: a module or an object was not found.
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
        # Use another module name, so that the script's `__main__` block does not run again.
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
        raise ImportError(
            f"the module {module!r} cannot be imported, nor loaded from the file {path!r}"
        )
    found = importlib.util.module_from_spec(spec)
    sys.modules[module] = found
    _wanted.append((found if wanted else None, wanted))
    try:
        spec.loader.exec_module(found)
    except _ImportComplete:
        pass
    finally:
        _wanted.pop()
    return found
