"""Sets a thread's profile function without exposing it to a crash of CPython before 3.11.3.

There, a profile function leaves the recorded size of a resumed generator's stack out of date, and
the garbage collector then reads freed memory (CPython issue 101975). The size is corrected at
each instruction if the thread has a trace function too.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any


def set_profile(function: Callable[[FrameType, str, Any], object] | None) -> None:
    """Do what `sys.setprofile` does. The trace function of a debugger is left in place."""
    if function is not None and sys.version_info < (3, 11, 3) and sys.gettrace() is None:
        sys.settrace(_ignore)
    sys.setprofile(function)
    if function is None and sys.gettrace() is _ignore:
        sys.settrace(None)


def _ignore(*_: object) -> None:
    pass
