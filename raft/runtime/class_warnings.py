"""Warnings of the test clusters about a class that may well be correct."""

from __future__ import annotations

import warnings
from typing import Final
from weakref import WeakKeyDictionary

_warned: Final = WeakKeyDictionary[type, set[str]]()


def warn_once(machine: object, subject: str, text: str) -> None:
    """Issue a `RuntimeWarning`, once for each class and subject. It never fails a test."""
    subjects = _warned.setdefault(type(machine), set())
    if subject in subjects:
        return
    subjects.add(subject)
    try:
        warnings.warn(f"{type(machine).__qualname__}: {text}", RuntimeWarning, stacklevel=2)
    except RuntimeWarning as warning:
        # The test turns warnings into errors, but the state machine may well be correct.
        warnings.showwarning(warning, RuntimeWarning, __file__, 0)
