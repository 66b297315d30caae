"""A digest of the program's files, by which a start knows that it runs the same code as before.

It decides only how much of the log a start replays and checks. A needless difference costs time, so
the digest covers all loaded modules, and makes no guess which of them the state machine uses.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from hashlib import sha256
from pathlib import Path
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
    facts = sys.version, release, kind.__module__, kind.__qualname__, own, _modules_digest()
    return sha256(repr(facts).encode()).digest()


@cache
def _modules_digest() -> bytes:
    """Read the files only once, because a deployment may replace them while the process runs."""
    return sha256(repr(sorted(_module_checksums())).encode()).digest()


def _module_checksums() -> Iterator[tuple[str, int]]:
    for name, module in sys.modules.copy().items():
        if issubclass(type(module), ModuleType) and name.partition(".")[0] not in _LEFT_OUT:
            # Any ordinary access to an attribute would load a lazy module.
            names = object.__getattribute__(module, "__dict__")
            if isinstance(path := names.get("__file__"), str):
                yield name, _checksum(path, names.get("__loader__"))


def _checksum(path: str, loader: object) -> int:
    """Return the checksum of a file, which may be in an archive, or 0 if it cannot be read."""
    with suppress(OSError, ValueError, ImportError):
        read = getattr(loader, "get_data", None)
        return crc32(read(path) if read else Path(path).read_bytes())
    return 0
