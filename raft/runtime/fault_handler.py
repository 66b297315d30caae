"""Python's fault handler, in a process that txraft owns."""

from __future__ import annotations

import faulthandler


def enable_fault_handler() -> None:
    """Print the stacks of a crash to standard error. Call it before the application is imported.

    A JVM or wasmtime handles the signals of a crash in its normal work, so its handlers must be
    installed over this one.
    """
    if not faulthandler.is_enabled():
        faulthandler.enable(2)
