"""Recognizes the paths that name a standard stream."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TextIO


def is_same_file(file: str, standard: TextIO | None) -> bool:
    """Return whether `file`, such as /dev/stdout, is that stream. A socket cannot be reopened."""
    with suppress(OSError, ValueError):
        return standard is not None and os.path.samestat(os.stat(file), os.fstat(standard.fileno()))
    return False
