"""The copy of the context variables with which each job starts."""

from __future__ import annotations

from contextlib import suppress
from contextvars import Context
from copy import copy


def independent_copy(context: Context) -> Context:
    """Copy a context, and those of its values that are containers or define `__copy__`.

    `decimal` and Sentry change their values in place, so `Context.copy` alone would let one job's
    rounding or tags reach the others.
    """
    made = context.copy()
    for variable, value in context.items():
        if type(value) in (dict, list, set) or hasattr(type(value), "__copy__"):
            # Some classes define the method only to refuse a copy.
            with suppress(Exception):
                made.run(variable.set, copy(value))
    return made
