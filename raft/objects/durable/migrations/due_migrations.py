"""Keeps the commands of a new release away from the fields that its migrations are still to use.

During a deploy, the new code can lead before its migration has run. The migration would then
convert or overwrite what that code has stored. Only the author knows whether the commands are
right for the data of both versions, and says so with `keep_serving`.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Final

from raft.isolation.calls import CallAborted
from raft.objects.durable.rows.fields import Field
from raft.objects.durable.rows.shared_fields import reachable
from raft.objects.durable.serving.served import Served
from raft.objects.durable.state.store import Store
from raft.objects.migrations import KEEPS_SERVING

_ANY: Final = "*"
_USE_NO_FIELD: Final = frozenset("active_version cancel_timer context former start_timer".split())


def held_fields(served: Served, due: Iterable[Any]) -> list[Field]:
    """Return the fields that commands cannot use until the migrations in `due` have run."""
    functions = [each for each in due if not getattr(each, KEEPS_SERVING, False)]
    names = names_used(served, functions, {each.name for each in served.fields})
    return [each for each in served.fields if each.name in names]


def names_used(served: Served, functions: Iterable[Any], wanted: set[str]) -> set[str]:
    """Return those of the `wanted` fields or indexes that some methods may use."""
    indexes = {it.name: it.field.name for it in served.indexes.definitions.values()}
    names = _names_used(served, functions, {*indexes, *(each.name for each in served.fields)})
    names |= served.tables_in(names) | {indexes[each] for each in names & indexes.keys()}
    return wanted if _ANY in names else wanted & names


def unfilled_tables(held: list[Field], store: Store) -> list[Field]:
    """Return the new tables that a query must not take for empty, since a migration fills them."""
    return [it for it in held if it.is_new and it.is_table and not store[it.table].count]


class Holding:
    """Makes fields unusable within its block. The block fails even if it catches their error."""

    def __init__(self, fields: list[Field]) -> None:
        self._counts = {each: each.refusal_count for each in fields}
        self._usable = [each for each in fields if not each.problem]

    def __enter__(self) -> None:
        for field in self._usable:
            field.problem = f"the migration of {field.name} has not run"

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        try:
            for field, count in self._counts.items():
                if field.refusal_count != count and not isinstance(error, CallAborted):
                    field.check_usable()
        finally:
            for field in self._usable:
                field.problem = ""


def _names_used(served: Served, functions: Iterable[Any], fields: set[str]) -> set[str]:
    """Return the attributes of `self` that methods use, also through others, or else `_ANY`."""
    found, members = set[str](), list(functions)
    while members:
        member = members.pop()
        if isinstance(member, staticmethod | classmethod) or not hasattr(member, "__get__"):
            continue
        code = getattr(inspect.unwrap(member), "__code__", None)
        if code is None or not code.co_argcount or "__class__" in code.co_freevars:
            return {_ANY}
        names = {*_attributes(code, code.co_varnames[0]), *_names_in_decorators(member)}
        while new := names - found:
            found |= new
            new -= _USE_NO_FIELD
            members += [inspect.getattr_static(served.kind, each, None) for each in new - fields]
            helpers = map(served.local.attributes.get, new)
            names = {it for each in helpers for it in _names_in_helper(each, served.instance)}
    return found


def _names_in_decorators(member: object) -> Iterator[str]:
    while (inner := getattr(member, "__wrapped__", None)) is not None:
        yield from _names_in(member)
        member = inner


def _names_in_helper(helper: object, instance: object) -> Iterator[str]:
    """Yield the names in the code of a helper and of its parts, if they refer to `instance`."""
    if id(instance) not in (parts := reachable([helper])):
        return
    kinds = {type(each) for each in parts.values() if each is not instance}
    classes = {it for kind in kinds for it in kind.__mro__ if not _is_standard(it)}
    for each in *parts.values(), *(it for cls in classes for it in vars(cls).values()):
        yield from _names_in(each)


def _is_standard(kind: type) -> bool:
    return kind.__module__.partition(".")[0] in ("raft", "twisted", *sys.stdlib_module_names)


def _names_in(member: Any) -> Iterator[str]:
    """Yield the attributes and texts that a function mentions, whatever object they are of."""
    if type(member) is property:
        yield from _names_in(member.fget)
        yield from _names_in(member.fset)
    elif type(member) is cached_property:
        yield from _names_in(member.func)
    elif type(member) in (FunctionType, staticmethod, classmethod):
        for each in ("__code__", "__wrapped__"):
            yield from _names_in(getattr(member, each, None))
    elif type(member) is CodeType:
        for each in *member.co_names, *member.co_consts:
            yield from _names_in(each)
    elif type(member) is str and member.isidentifier() and not member.startswith("__"):
        yield member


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
