"""Hashes the program's files, so that a start can tell whether the code has changed.

New code must replay the log to verify its results, while unchanged code can skip the entries that
the restart snapshot covers. A false "changed" only costs time, so the hash covers all loaded
modules, instead of guessing which of them the state machine uses.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from hashlib import sha256
from types import FunctionType, ModuleType
from typing import Final

from zlib_ng.zlib_ng import crc32

_LEFT_OUT: Final = sys.stdlib_module_names | {"raft", "twisted", "cryptography"}
"""Python and txraft are covered by their versions. The other two are large, and hold no state."""


def code_digest(machine: object, release: str) -> bytes:
    """Return the digest for a node with `machine`. Call it before privileges are dropped."""
    kind = type(machine)
    # A class in a .tac file belongs to no module.
    paths = {
        each.__code__.co_filename
        for base in kind.__mro__
        for each in vars(base).values()
        if isinstance(each, FunctionType)
    }
    own = sorted(_checksum(path, None) for path in paths)
    facts = (
        sys.version,
        release,
        kind.__module__,
        kind.__qualname__,
        own,
        sorted(_at_start()[1].items()),
    )
    return sha256(repr(facts).encode()).digest()


def later_files() -> tuple[tuple[str, int], ...]:
    """Return the path and checksum of each module that was imported after the first digest."""
    began, known = _at_start()
    return tuple((path, _later_checksum(path, began)) for path, _ in _files() if path not in known)


def has_changed(files: Iterable[tuple[str, int]]) -> bool:
    """Return whether one of the files that `later_files` has returned is different now."""
    return any(_checksum(path, None) != checksum for path, checksum in files)


@cache
def _at_start() -> tuple[float, dict[str, int]]:
    """Read the files only once, because a deployment may replace them while the process runs."""
    return time.time(), {path: _checksum(path, loader) for path, loader in _files()}


@cache
def _later_checksum(path: str, began: float) -> int:
    checksum = _checksum(path, None)
    with suppress(OSError):
        if os.stat(path).st_ctime > began:
            # The process may have imported an earlier content, so the file must count as changed.
            return checksum ^ 1
    return checksum


def _files() -> Iterator[tuple[str, object]]:
    """Yield the path and the loader of each module that the digest covers."""
    for name, module in sys.modules.copy().items():
        if issubclass(type(module), ModuleType) and name.partition(".")[0] not in _LEFT_OUT:
            # Any ordinary access to an attribute would load a lazy module.
            names = object.__getattribute__(module, "__dict__")
            if isinstance(path := names.get("__file__"), str):
                yield path, names.get("__loader__")


def _checksum(path: str, loader: object) -> int:
    """Return the checksum of a file, which may be in an archive, or 0 if it cannot be read."""
    with suppress(OSError, ValueError, ImportError):
        if not os.path.isfile(path) and (read := getattr(loader, "get_data", None)):
            return crc32(read(path))
        checksum = 0
        with open(path, "rb") as file:
            # An extension module may have hundreds of megabytes.
            while block := file.read(1 << 20):
                checksum = crc32(block, checksum)
        return checksum
    return 0
