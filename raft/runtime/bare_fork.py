"""Forks a process that has other threads, in such a way that those threads cannot notice it.

`os.fork` is unfit for that. In the parent it runs the fork handlers of C libraries, which may wait
for ever for a call in another thread, as OpenBLAS does. In the child it finalizes the other
threads' local objects, which delete their temporary files and flush their buffers a second time.

The C library's `_Fork` does neither, but leaves the child with a GIL for which threads wait that no
longer exist. If one of them has asked for the GIL, the child hangs at its next bytecode. Only
`PyOS_AfterFork_Child` makes a new GIL, and that function runs the finalizers. So the child first
gives up its descriptors, its shared memory and the system calls that act outside. All these steps
are C calls that keep the GIL. No bytecode runs between them, except as `_forget_gil_request` says.
"""

from __future__ import annotations

import _imp
import ctypes
import gc
import os
import sys
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from operator import call
from typing import Any, Final

from raft.runtime.isolation import NOT_ISOLATED, Descriptors, end_with_parent, memory_protection
from raft.runtime.seccomp import failing_filter

NEWEST_PYTHON: Final = 3, 15
"""The steps depend on what `PyOS_AfterFork_Child` does, so each new Python must be tested first."""

_CLOSE_RANGE: Final = ctypes.c_long(436)
_LAST_DESCRIPTOR: Final = 2**31 - 1
_EVAL_BREAKER_OFFSET: Final = 24
"""In `PyThreadState`, `eval_breaker` follows three pointers. Its first byte has the requests."""


def bare_fork_obstacle() -> str:
    """Return what this process lacks for `bare_fork`, or ""."""
    if sys.version_info[:2] > NEWEST_PYTHON or "t" in sys.abiflags:
        return "CPython {}.{} or earlier, with a GIL".format(*NEWEST_PYTHON)
    libc = ctypes.PyDLL(None)
    if not hasattr(libc, "_Fork"):
        return "glibc 2.34 or musl 1.2.3, or later"
    if libc.syscall(_CLOSE_RANGE, _LAST_DESCRIPTOR, _LAST_DESCRIPTOR, 0):
        return "the system call close_range, which Linux has from 5.9 on"
    return ""


def bare_fork(kept: Descriptors) -> int:
    """Fork, and return the child's id in the parent and 0 in the child, or raise `OSError`."""
    libc, parent = ctypes.PyDLL(None, use_errno=True), os.getpid()
    libc.PyOS_AfterFork_Child.restype = None
    gaps = pairwise([-1, *sorted(kept), _LAST_DESCRIPTOR])
    steps: list[Callable[[], Any]] = [
        libc._Fork,
        *_forget_gil_request(libc),
        end_with_parent(),
        gc.disable,
        *(partial(libc.syscall, _CLOSE_RANGE, a + 1, b - 1, 0) for a, b in gaps if b - a > 1),
        *memory_protection(),
        *failing_filter(),
        libc.PyOS_AfterFork_Child,
    ]
    # As in `os.fork`. `PyOS_AfterFork_Child` releases the child's copy of this lock.
    _imp.acquire_lock()
    try:
        # The steps end at the first true result: the child's id in the parent, or a failure.
        result: int = next(filter(None, map(call, steps)), 0)
    finally:
        if os.getpid() == parent:
            _imp.release_lock()
    if result < 0 and os.getpid() != parent:
        os._exit(NOT_ISOLATED)
    if result < 0:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    return result


def _forget_gil_request(libc: ctypes.PyDLL) -> list[Callable[[], None]]:
    """Return the step after which the child can run bytecode, although its GIL is not new yet.

    From CPython 3.14 on, each call through ctypes runs the application's audit hooks. An assignment
    to memory is not such a call.
    """
    if sys.version_info < (3, 14):
        return []
    libc.PyThreadState_Get.restype = ctypes.c_void_p  # type: ignore[unreachable]
    requests = ctypes.c_uint8.from_address(libc.PyThreadState_Get() + _EVAL_BREAKER_OFFSET)
    return [partial(setattr, requests, "value", 0)]
