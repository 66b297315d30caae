"""Reads the syntax tree of a running function, if its file still has that function's source."""

from __future__ import annotations

import ast
import builtins
import linecache
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Final

from raft.objects.table import MISSING

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
CACHED_FILES: Final = 64

_first_texts: dict[str, str] = {}


class Source:
    """The body of a function, with the functions within it and without annotations.

    Attributes:
        definitions: its node. There are several for lambdas that share a line, and none if its
            source is unknown.
        parents: the parent of each node.
        uses: for each name, the nodes that evaluate it.
    """

    def __init__(self, function: FunctionType) -> None:
        self.function = function
        self.definitions = _definitions_of(function)
        self.parents: dict[ast.AST, ast.AST] = {}
        self.uses: dict[str, list[ast.AST]] = {}
        waiting: list[tuple[ast.AST, ast.AST]] = [
            (node, each)
            for each in self.definitions
            for node in (each.body if isinstance(each.body, list) else [each.body])
        ]
        for node, parent in waiting:
            self.parents[node] = parent
            waiting += ((each, node) for each in _evaluated_children(node))
            match node:
                case ast.Name(name, ast.Load()) | ast.AugAssign(ast.Name(name)):
                    self.uses.setdefault(name, []).append(getattr(node, "target", node))

    @property
    def positional(self) -> tuple[str, ...]:
        """The names of its positional parameters."""
        code = self.function.__code__
        return code.co_varnames[: code.co_argcount]

    def defaults(self) -> dict[str, Any]:
        """Return the default values of its parameters."""
        values = reversed(self.function.__defaults__ or ())
        found = dict(zip(reversed(self.positional), values, strict=False))
        return found | (self.function.__kwdefaults__ or {})

    def mangled(self, name: str) -> str:
        """Return the attribute that a name such as `__cache` means in this function."""
        path = self.function.__code__.co_qualname.split(".")
        classes = [at for at, inner in pairwise(path) if "<locals>" not in (at, inner)]
        is_private = name.startswith("__") and not name.endswith("__")
        return f"_{classes[-1].lstrip('_')}{name}" if is_private and classes else name

    def value_of(self, name: str) -> Any:
        """Return a global, enclosed or built-in variable, or `MISSING` for any other name."""
        function = self.function
        code = function.__code__
        if name in code.co_varnames or name in code.co_cellvars:
            return MISSING
        if function.__closure__ and name in code.co_freevars:
            return function.__closure__[code.co_freevars.index(name)].cell_contents
        return function.__globals__.get(name, vars(builtins).get(name, MISSING))


def file_length(function: FunctionType) -> int:
    """Return the number of characters in the file that `Source` would parse for a function."""
    return sum(map(len, linecache.getlines(function.__code__.co_filename, function.__globals__)))


def last_name(node: ast.AST) -> str:
    """Return "b" for `b` and for `a.b`, and "" for other expressions."""
    return node.id if isinstance(node, ast.Name) else getattr(node, "attr", "")


def _evaluated_children(node: ast.AST) -> Iterator[ast.AST]:
    annotations = getattr(node, "annotation", None), getattr(node, "returns", None)
    return (each for each in ast.iter_child_nodes(node) if each not in annotations)


def _definitions_of(function: FunctionType) -> list[Definition]:
    code = function.__code__
    found = definitions_beside(code, function.__globals__)
    return found.get((code.co_name, code.co_firstlineno), [])


def definitions_beside(
    code: CodeType, variables: dict[str, Any]
) -> dict[tuple[str, int], list[Definition]]:
    """Return the functions in the file of `code`, by their names and first lines."""
    present = "".join(linecache.getlines(code.co_filename, variables))
    for text in _first_texts.setdefault(code.co_filename, present), present:
        with suppress(SyntaxError, ValueError):
            definitions, codes = _parsed(text)
            # A deploy may have replaced the file since it was imported.
            if code in codes:
                return definitions
    return {}


@lru_cache(CACHED_FILES)
def _parsed(text: str) -> tuple[dict[tuple[str, int], list[Definition]], set[CodeType]]:
    """Return a file's functions by their names and first lines, and all its compiled code."""
    tree = ast.parse(text)
    definitions: dict[tuple[str, int], list[Definition]] = {}
    for node in ast.walk(tree):
        if isinstance(node, Definition):
            line = min(each.lineno for each in (node, *getattr(node, "decorator_list", ())))
            definitions.setdefault((getattr(node, "name", "<lambda>"), line), []).append(node)
    codes = [compile(tree, "<source>", "exec", dont_inherit=True)]
    for code in codes:
        codes += (each for each in code.co_consts if isinstance(each, CodeType))
    return definitions, set(codes)
