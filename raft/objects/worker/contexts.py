"""The copy of the context variables with which each job starts.

`Context.copy` alone shares the values, which `decimal` and Sentry change in place. `__copy__` and
`deepcopy` prove nothing about an unknown object: its copy may use the same connection.
"""

from __future__ import annotations

import decimal
import sys
from contextlib import suppress
from contextvars import Context
from copy import copy
from dataclasses import fields
from datetime import date, datetime, time, timedelta, timezone
from enum import Enum
from fractions import Fraction
from pathlib import PurePath
from types import EllipsisType, NoneType
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

_IMMUTABLE: Final = frozenset(
    {NoneType, EllipsisType, bool, int, float, complex, str, bytes, range, UUID}
    | {decimal.Decimal, Fraction, date, datetime, time, timedelta, timezone, ZoneInfo}
)


def job_context(context: Context, *, has_own_thread: bool = False) -> Context:
    """Copy a context, and those of its values that are known to allow it.

    The tasks of an event loop share all other objects, as is usual. In a thread, a variable that
    contains such an object is unset.
    """
    made = Context() if has_own_thread else context.copy()
    for variable, value in context.items():
        # A container may also contain itself, or be changed by another thread.
        with suppress(Exception):
            made.run(variable.set, _copied(value, may_share=not has_own_thread))
    return made


def _copied(value: Any, may_share: bool) -> Any:
    kind = type(value)
    if kind is decimal.Context or kind is getattr(sys.modules.get("sentry_sdk"), "Scope", None):
        return copy(value)
    if kind is dict:
        return {_copied(key, may_share): _copied(it, may_share) for key, it in value.items()}
    if kind in (list, set, tuple):
        return kind(_copied(each, may_share) for each in value)
    if may_share or _is_immutable(value):
        return value
    raise TypeError(f"threads cannot share a {kind.__name__}")


def _is_immutable(value: Any) -> bool:
    kind = type(value)
    if kind in _IMMUTABLE or issubclass(kind, Enum | PurePath):
        return True
    if issubclass(kind, tuple | frozenset):
        return not hasattr(value, "__dict__") and all(map(_is_immutable, value))
    if getattr(vars(kind).get("__dataclass_params__"), "frozen", False):
        names = {each.name for each in fields(value)}.union(getattr(value, "__dict__", ()))
        return all(_is_immutable(getattr(value, name)) for name in names)
    return False
