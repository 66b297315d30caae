"""Finds the fields that migrations give to `former` or `convert_rows`, in their source."""

from __future__ import annotations

import ast
import inspect
from collections.abc import Iterator
from functools import partial
from types import FunctionType
from typing import Any, Final

from raft.objects.durable.reader.names import Reachable, mentioned_names
from raft.objects.durable.reader.source import Source, last_name

FORMER_READERS: Final = ("former", "convert_rows")


def former_fields(reachable: Reachable, kind: type) -> set[str] | None:
    """Return the names in all calls like `self.former("a")` and `convert_rows(self.b, ...)`.

    Return None if the `reachable` code of the class `kind` may use those functions in another way.
    """
    if any(_is_reader(it) and name not in FORMER_READERS for name, it in reachable.variables):
        return None
    if any(_is_reader(it) for each in reachable.values for it in _held_by(each)):
        return None
    package = kind.__module__.partition(".")[0]
    members = (it for each in kind.__mro__ for it in vars(each).values())
    methods = {inspect.unwrap(each) for each in members if type(each) is FunctionType}
    found = set[str]()
    for function in reachable.functions:
        if not mentioned_names([function.__code__], package).isdisjoint(FORMER_READERS):
            found.update(_arguments(Source(function), function in methods))
    return found if found and "" not in found else None


def _is_reader(value: Any) -> bool:
    name = value.__name__ if type(value) is FunctionType else value
    return type(name) is str and name in FORMER_READERS


def _held_by(value: Any) -> list[Any]:
    if type(value) is FunctionType:
        return [*(value.__defaults__ or ()), *(value.__kwdefaults__ or {}).values()]
    if type(value) is partial:
        return [value.func]
    if type(value) is dict:
        return [*value.values()]
    return [*value] if type(value) in (list, tuple, set, frozenset) else []


def _arguments(source: Source, is_method: bool) -> Iterator[str]:
    """Yield the field of each use of `FORMER_READERS` in a function, or "" if that is unknown."""
    if not source.definitions:
        yield ""
    for node, parent in source.parents.items():
        if (node.name if isinstance(node, ast.alias) else last_name(node)) not in FORMER_READERS:
            continue
        match parent:
            case ast.Call(called, [ast.Constant(str(name)), *_]) if called is node:
                yield name
            case ast.Call(called, [ast.Attribute(ast.Name("self"), name), *_]) if called is node:
                yield name if is_method and last_name(node) == "convert_rows" else ""
            case ast.Call(called) if called is node:
                yield ""
            # A variable of that name can get the method only from another use of it.
            case _ if not (isinstance(node, ast.Name) and node.id == "former"):
                yield ""
