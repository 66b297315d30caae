"""Keeps the garbage collector from slowing the start of a node's process."""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def loading() -> Iterator[None]:
    """Collect no garbage in this block, and exclude all objects that exist then from collections.

    It is for imports in a process that only runs a node. Modules live until the process ends, so
    each collection during an import would traverse them in vain.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        if was_enabled:
            gc.enable()
