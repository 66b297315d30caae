"""Keeps the commands of a new release away from the fields that its migrations are still to use.

During a deploy, the new code can lead before its migration has run. The migration would then
convert or overwrite what that code has stored. Only the author knows whether the commands are
right for the data of both versions, and says so with `keep_serving`.
"""

from __future__ import annotations

import dis
import inspect
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from types import CodeType
from typing import Any, Final

from raft.objects.durable.fields import Field
from raft.objects.durable.served import Served
from raft.objects.migrations import KEEPS_SERVING

_ANY: Final = "*"
_USE_NO_FIELD: Final = frozenset("active_version cancel_timer context former start_timer".split())


def held_fields(served: Served, due: Iterable[Any]) -> list[Field]:
    """Return the fields that commands cannot use until the migrations in `due` have run."""
    functions = [each for each in due if not getattr(each, KEEPS_SERVING, False)]
    names = _names_used(served.kind, functions, {each.name for each in served.fields})
    names |= served.tables_in(names)
    return [each for each in served.fields if _ANY in names or each.name in names]


@contextmanager
def holding(fields: list[Field]) -> Iterator[None]:
    """Make `fields` unusable within the block."""
    usable = [each for each in fields if not each.problem]
    for field in usable:
        field.problem = f"the migration of {field.name} has not run"
    try:
        yield
    finally:
        for field in usable:
            field.problem = ""


def _names_used(kind: type, functions: Iterable[Any], fields: set[str]) -> set[str]:
    """Return the attributes of `self` that methods use, also through others, or else `_ANY`."""
    found, members = set[str](), list(functions)
    while members:
        member = members.pop()
        if isinstance(member, staticmethod | classmethod) or not hasattr(member, "__get__"):
            continue
        code = getattr(inspect.unwrap(member), "__code__", None)
        if code is None or not code.co_argcount or "__class__" in code.co_freevars:
            return {_ANY}
        names = set(_attributes(code, code.co_varnames[0])) - found - _USE_NO_FIELD
        members += [inspect.getattr_static(kind, each, None) for each in names - fields]
        found |= names
    return found


def _attributes(code: CodeType, variable: str) -> Iterator[str]:
    """Yield the attributes of a variable that code uses, and `_ANY` for any other use of it."""
    load = "LOAD_DEREF" if variable in (*code.co_cellvars, *code.co_freevars) else "LOAD_FAST"
    steps = [it for it in dis.get_instructions(code) if it.opname not in ("COPY", "EXTENDED_ARG")]
    for step, following in pairwise(steps):
        # From CPython 3.13 on, one instruction may load two variables.
        names = step.argval if isinstance(step.argval, tuple) else (step.argval,)
        if load in step.opname and variable in names:
            is_attribute = following.opname.endswith(("_ATTR", "_METHOD"))
            yield following.argval if is_attribute and variable not in names[:-1] else _ANY
    for each in code.co_consts:
        if isinstance(each, CodeType) and variable in each.co_freevars:
            yield from _attributes(each, variable)
