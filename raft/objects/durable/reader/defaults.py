"""Finds the fields of a class whose defaults are written out in its source."""

from __future__ import annotations

import ast
import inspect
import sys
import textwrap
from contextlib import suppress
from enum import Enum, EnumType
from functools import lru_cache, partial
from typing import Final

from raft.objects.durable.reader.source import last_name

_OF_LITERALS: Final = ("Decimal", "UUID", "date", "datetime", "timedelta")


@lru_cache(64)
def literal_defaults(kind: type) -> frozenset[str]:
    """Return their names. Any other default may differ at each start, as `time.time()` does."""
    found: dict[str, bool] = {}
    for cls in reversed(kind.__mro__):
        if "_raft_is_base" not in vars(cls) and _has_single_values(cls):
            with suppress(OSError, SyntaxError, TypeError):
                for node in ast.parse(textwrap.dedent(inspect.getsource(cls))).body[0].body:  # type: ignore[attr-defined]
                    if isinstance(node, ast.AnnAssign) and node.value is not None:
                        found[last_name(node.target)] = _is_literal(node.value, cls.__module__)
    return frozenset(name for name, is_literal in found.items() if is_literal)


def _has_single_values(cls: type) -> bool:
    """Return whether its source is worth parsing."""
    names = [*vars(cls), *getattr(cls, "__match_args__", ())]
    values = (vars(cls).get(each) for each in names if not each.startswith("_"))
    return any(not hasattr(type(it), "__get__") or inspect.ismemberdescriptor(it) for it in values)


def _is_literal(node: ast.expr, module: str) -> bool:
    is_literal = partial(_is_literal, module=module)
    match node:
        case ast.Constant():
            return True
        case ast.Attribute(ast.Name(owner), name):
            # It is the member of an enum, unless the module has something else of that name.
            found = getattr(sys.modules.get(module), owner, Enum)
            return name.isupper() and owner[0].isupper() and issubclass(type(found), EnumType)
        case ast.Call(called, [], keywords) if last_name(called) in ("field", "ib"):
            return any(each.arg == "default" and is_literal(each.value) for each in keywords)
        case ast.Call(called, given, keywords) if last_name(called) in _OF_LITERALS:
            return all(map(is_literal, (*given, *(each.value for each in keywords))))
        case ast.UnaryOp() | ast.BinOp() | ast.Tuple() | ast.List() | ast.Set() | ast.Dict():
            parts = (each for each in ast.iter_child_nodes(node) if isinstance(each, ast.expr))
            return all(map(is_literal, parts))
    return False
