"""Linux seccomp filters, by which the kernel stops a forked process from acting outside itself."""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from collections.abc import Callable
from functools import partial
from typing import Final

ARCHITECTURES: Final = "x86_64", "aarch64"
_AUDIT_ARCHITECTURES: Final = 0xC000003E, 0xC00000B7
_FORBIDDEN: Final = {
    "creat": (85,),
    "openat2": (437, 437),
    "flock": (73, 32),
    "execve": (59, 221),
    "execveat": (322, 281),
    "kill": (62, 129),
    "truncate": (76, 45),
    "unlink": (87,),
    "unlinkat": (263, 35),
    "rmdir": (84,),
    "mkdir": (83,),
    "mkdirat": (258, 34),
    "rename": (82,),
    "renameat": (264, 38),
    "renameat2": (316, 276),
    "link": (86,),
    "linkat": (265, 37),
    "symlink": (88,),
    "symlinkat": (266, 36),
    "chmod": (90,),
    "fchmodat": (268, 53),
    "chown": (92,),
    "fchownat": (260, 54),
    "socket": (41, 198),
    "shmat": (30, 196),
    "semop": (65, 193),
    "semtimedop": (220, 192),
    "msgsnd": (69, 189),
    "msgrcv": (70, 188),
    "io_uring_enter": (426, 426),
}
"""The system calls that act outside without a descriptor, with their number in each architecture.

C code raises no audit event. SQLite, for one, would delete the journal of its parent's transaction.
"""

_ONLY_WITH_PARENT: Final = {
    "read": (0, 63),
    "readv": (19, 65),
    "pread64": (17, 67),
    "sendto": (44, 206),
    "sendmsg": (46, 211),
    "recvfrom": (45, 207),
    "recvmsg": (47, 212),
}
"""On any other descriptor these would fail, and a database's driver would raise its own error."""

_OPENING: Final = {"open": (2,), "openat": (257, 56)}
_FLAGS_AT: Final = {"open": 24, "openat": 32}
_WRITING: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
"""A file may be opened without these flags, because an import must read its module."""

_LOAD, _IF_EQUAL, _IF_ABOVE, _IF_ANY, _RETURN = 0x20, 0x15, 0x25, 0x45, 0x06
_SET_NO_NEW_PRIVS, _SET_SECCOMP, _FILTER_MODE = 38, 22, 2

Instruction = tuple[int, int, int, int]
"""A BPF instruction: the operation, the jumps if true and if false, and the operand."""

_ALLOW: Final = _RETURN, 0, 0, 0x7FFF0000
_SIGNAL: Final = _RETURN, 0, 0, 0x00030000
_FAIL: Final = _RETURN, 0, 0, 0x00050000 | errno.EPERM


class _Program(ctypes.Structure):
    """The kernel's `struct sock_fprog`."""

    _fields_ = (("count", ctypes.c_ushort), ("code", ctypes.c_char_p))


def failing_filter() -> list[Callable[[], int]]:
    """Return the C calls after which each forbidden system call fails with EPERM."""
    return _installation(_forbidding(_FAIL))


def ending_filter(parent: int, last_inherited: int) -> list[Callable[[], int]]:
    """Return the C calls after which each forbidden system call raises SIGSYS.

    Of the descriptors up to `last_inherited`, the process may then read only from `parent`.
    """
    program, at = _forbidding(_SIGNAL), ARCHITECTURES.index(os.uname().machine)
    for numbers in _ONLY_WITH_PARENT.values():
        program += (_LOAD, 0, 0, 0), (_IF_EQUAL, 0, 4, numbers[at]), (_LOAD, 0, 0, 16)
        program += (_IF_ABOVE, 2, 0, last_inherited), (_IF_EQUAL, 1, 0, parent), _SIGNAL
    return _installation(program)


def _forbidding(refusal: Instruction) -> list[Instruction]:
    at = ARCHITECTURES.index(os.uname().machine)
    # The call's number is at offset 0, the architecture at 4, and the first argument at 16.
    program = [(_LOAD, 0, 0, 4), (_IF_EQUAL, 1, 0, _AUDIT_ARCHITECTURES[at]), refusal]
    program.append((_LOAD, 0, 0, 0))
    for numbers in _FORBIDDEN.values():
        if at < len(numbers):
            program += (_IF_EQUAL, 0, 1, numbers[at]), refusal
    for name, numbers in _OPENING.items():
        if at < len(numbers):
            program += (_LOAD, 0, 0, 0), (_IF_EQUAL, 0, 3, numbers[at])
            program += (_LOAD, 0, 0, _FLAGS_AT[name]), (_IF_ANY, 0, 1, _WRITING), refusal
    return program


def _installation(program: list[Instruction]) -> list[Callable[[], int]]:
    """Return calls that keep the GIL, and that return 0 if they succeed."""
    code = b"".join(struct.pack("HBBI", *each) for each in [*program, _ALLOW])
    given = ctypes.byref(_Program(len(program) + 1, code))
    prctl, one, zero = ctypes.PyDLL(None).prctl, ctypes.c_ulong(1), ctypes.c_ulong(0)
    return [
        partial(prctl, _SET_NO_NEW_PRIVS, one, zero, zero, zero),
        partial(prctl, _SET_SECCOMP, ctypes.c_ulong(_FILTER_MODE), given, zero, zero),
    ]
