"""Hashes the state machine's source, so that members can tell whether they run the same code.

Unlike the hash of `raft.node.integrity.code_digest`, this hash must be equal on all hosts with the
same deploy. So it covers only the source of the class and its bases, without paths, bytecode or
other modules.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Iterator
from hashlib import sha256
from typing import Any, Final

_LEFT_OUT: Final = sys.stdlib_module_names | {"raft", "twisted", "zope"}


def release_digest(kind: type) -> str:
    """Return the digest for the application's class `kind`, or "" for a built-in state machine.

    Call it before privileges are dropped, and before a deploy can replace the files.
    """
    sources = [text for base in kind.__mro__ for text in _sources(base)]
    return sha256("\0".join(sources).encode(errors="replace")).hexdigest()[:12] if sources else ""


def _sources(kind: type) -> Iterator[str]:
    name = kind.__module__
    # A class in a .tac file has the module "builtins", like `object`.
    is_in_script = name in ("__main__", "builtins")
    if name.partition(".")[0] in _LEFT_OUT and not is_in_script:
        return
    if not is_in_script:
        # A script is left out, because it often has the host's own settings too.
        yield _source(sys.modules.get(name))
    for at, member in sorted(vars(kind).items()):
        function = _function_of(member)
        # Python and libraries generate special methods, and differently in each of their versions.
        if function is not None and not at.startswith("__"):
            yield at
            yield _source(function) if is_in_script else ""


def _function_of(member: object) -> object | None:
    """Return the function that a member of a class is or wraps, without calling its getters."""
    inner = inspect.getattr_static(member, "__wrapped__", None)
    return next(filter(inspect.isfunction, (inner, member)), None)


def _source(code: Any) -> str:
    """Return the source of a module or function, or "" if it was installed without."""
    try:
        return inspect.getsource(code)
    except Exception:
        # `inspect` also calls a module's own `__getattr__`, which may raise anything.
        return ""
