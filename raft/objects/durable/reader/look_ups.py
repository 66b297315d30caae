"""Finds the dict or set in which a running function looks a value up."""

from __future__ import annotations

import ast
import inspect
from enum import EnumType
from functools import lru_cache
from itertools import islice
from types import CodeType, FrameType
from typing import Any

from raft.objects.durable.reader.source import definitions_beside


def searched_keys(frame: FrameType) -> list[Any] | None:
    """Return the keys of `x`, if a frame is evaluating `x[a]`, `x.get(a)` or `a in x`.

    None means that they are unknown. A single key that is unknown is None too.
    """
    match node := _searched(frame.f_code, frame.f_code.co_filename, frame.f_lasti):
        case ast.Dict(keys) | ast.Set(keys):
            return [_value_of(each, frame) for each in keys]
    found = _value_of(node, frame)
    return [*found] if isinstance(found, dict | set | frozenset) else None


@lru_cache(256)
def _searched(code: CodeType, _file: str, offset: int) -> ast.AST | None:
    # The code of two files can be equal, so the file is part of the cache's key.
    line, end_line, column, end_column = next(islice(code.co_positions(), offset // 2, None))
    functions = (it for each in definitions_beside(code, {}).values() for it in each)
    nodes = (it for each in functions for it in ast.walk(each) if isinstance(it, ast.expr))
    for node in nodes:
        if (node.end_lineno, node.end_col_offset) == (end_line, end_column):
            match node:
                case ast.Subscript(found, _, ast.Load()) | ast.Compare(
                    _, [ast.In() | ast.NotIn()], [found]
                ):
                    if (node.lineno, node.col_offset) == (line, column):
                        return found
                # The position of a call may begin at the name of its method.
                case ast.Call(ast.Attribute(found, "get")):
                    return found
    return None


def _value_of(node: ast.AST | None, frame: FrameType) -> Any:
    """Return the value of a name or a dotted name, or None. No code of the application runs."""
    match node:
        case ast.Name(name):
            return frame.f_locals.get(name, frame.f_globals.get(name))
        case ast.Attribute(inner, name):
            if issubclass(type(owner := _value_of(inner, frame)), EnumType):
                return owner.__members__.get(name)
            return inspect.getattr_static(owner, name, None)
    return None
