"""Finding, importing and validating the state machine class that `node.machine` names."""

from __future__ import annotations

import importlib
import importlib.util
import re
import stat
import sys
import traceback
from collections.abc import Callable, Iterable, Mapping
from importlib.machinery import PathFinder
from pathlib import Path

from raft import add_ons
from raft.config.readers import as_text, nearest, shown
from raft.errors import BadConfiguration
from raft.interfaces import IStateMachine

MACHINES: Mapping[str, str] = {
    "kv": "raft.machines.kv:KeyValueStore",
    "echo": "raft.machines.echo:Echo",
    "stack": "raft.machines.stack:Stack",
    **add_ons.MACHINES,
}
"""The built-in state machines, by the name that `node.machine` gives them."""

_CLASS = re.compile(r"[A-Za-z_]\w*(\.[A-Za-z_]\w*)*:[A-Za-z_]\w*", re.ASCII)


def as_machine(value: object) -> str:
    """Read the name of a built-in state machine, or a `module:Class` reference."""
    text = as_text(value)
    if text in MACHINES or _CLASS.fullmatch(text):
        return text
    raise ValueError(
        f"expected {', '.join(sorted(MACHINES))} or package.module:ClassName, got {shown(value)}"
        f"{nearest(text, MACHINES)}"
    )


def directory_with(name: str, directories: Iterable[Path]) -> Path | None:
    """Return the first directory with a state machine's module, or None if none is needed or found.

    No directory is needed if the module can already be imported.
    """
    top = re.split("[.:]", MACHINES.get(name, name))[0]
    if top in sys.modules:
        return None
    # A directory without `__init__.py` counts as a package, but only if there is no module.
    usual = importlib.util.find_spec(top) if top.isidentifier() else None
    if usual is not None and usual.origin is not None:
        return None
    specs = [(each, PathFinder.find_spec(top, [str(each)])) for each in directories]
    found = [(spec.origin is None, each) for each, spec in specs if spec is not None]
    return min(found, key=lambda pair: pair[0])[1] if found else None


def _remedy(error: Exception) -> str:
    """Return what to do about a failed import: correct a line of the module, or install it."""
    frames = traceback.extract_tb(error.__traceback__)
    places = [(each.filename, each.lineno) for each in frames if each.name == "<module>"]
    if isinstance(error, SyntaxError):
        places.append((error.filename or "the module", error.lineno))
    if places and not isinstance(error, ModuleNotFoundError):
        return f"correct line {places[-1][1]} of {places[-1][0]}"
    return (
        "install it for the Python that runs this node, put it beside this file, or name its "
        "directory in node.machine_path"
    )


def load_machine(name: str, directories: Iterable[Path] = ()) -> Callable[..., object]:
    """Return the class that `node.machine` names; its instances provide `IStateMachine`.

    If its module is not on `sys.path`, the first of `directories` that contains it is appended.

    Raises:
        ValueError: It cannot be imported, or it does not implement `IStateMachine`.
    """
    module_name, _, class_name = MACHINES.get(name, name).partition(":")
    if (directory := directory_with(name, directories)) is not None:
        if directory.stat().st_mode & stat.S_IWOTH:
            raise ValueError(
                f"anyone may write to {directory}, which has the module {module_name}; move the "
                "module into a directory of your own, and name that in node.machine_path"
            )
        if str(directory) not in sys.path:
            sys.path.append(str(directory))
    try:
        module = importlib.import_module(module_name)
        found = getattr(module, class_name, None)
    except BadConfiguration as error:
        # A decorator of txraft has refused the module's code, and names the remedy itself.
        raise ValueError(f"cannot import {module_name}: {error}") from error
    except Exception as error:
        reason = f"{type(error).__name__}: {' '.join(str(error).split())}"
        raise ValueError(f"cannot import {module_name} ({reason}); {_remedy(error)}") from error
    if found is None:
        classes = [each for each in vars(module) if not each.startswith("_")]
        hint = (
            nearest(class_name, classes)
            or f"; it was loaded from {getattr(module, '__file__', module)}"
        )
        raise ValueError(f"the module {module_name} has no {class_name}{hint}")
    is_machine = isinstance(found, type) and (
        IStateMachine.implementedBy(found) or hasattr(found, "__conform__")
    )
    if not isinstance(found, type) or not is_machine:
        raise ValueError(
            f"{module_name}:{class_name} does not implement raft.interfaces.IStateMachine; "
            "write @implementer(IStateMachine) above it, or if it has @command methods, give it "
            "the base class raft.objects.Durable"
        )
    return found
