"""An expression in a function, and its place in a call."""

from __future__ import annotations

import ast
from inspect import CO_COROUTINE, CO_GENERATOR
from typing import Any, Final, NamedTuple

from raft.objects.durable.reader.source import Definition, Source, last_name

ANY_NAME: Final = "*"


class Site(NamedTuple):
    """An expression in a function."""

    source: Source
    node: Any

    @property
    def parent(self) -> Site:
        """The enclosing expression or statement."""
        return Site(self.source, self.source.parents[self.node])

    @property
    def call(self) -> ast.Call:
        """The call of which it is an argument."""
        outer = self.parent
        return outer.node if isinstance(outer.node, ast.Call) else outer.call

    def parameter_in(self, callee: Source) -> str:
        """Return the parameter that gets this argument, or "" if that is not certain."""
        call = self.call
        names = callee.positional
        if isinstance(call.func, ast.Attribute) and last_name(call.func.value) == "self":
            names = names[1:] if names[:1] in (("self",), ("cls",)) else ()
        by_position = dict(zip(call.args, names, strict=False))
        name = getattr(self.parent.node, "arg", None) or by_position.get(self.node, "")
        code = callee.function.__code__
        is_declared = name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        return name if is_declared and ast.Starred not in map(type, call.args) else ""

    @property
    def is_result(self) -> bool:
        """Whether it is returned by the function itself, and not by one within that."""
        outer = self.parent
        is_returned = isinstance(outer.node, ast.Return)
        while not isinstance(outer.node, Definition):
            outer = outer.parent
        is_plain = not self.source.function.__code__.co_flags & (CO_GENERATOR | CO_COROUTINE)
        return is_returned and is_plain and outer.node in self.source.definitions


def is_called(site: Site) -> bool:
    """Return whether an expression is the function of a call."""
    return isinstance(call := site.parent.node, ast.Call) and call.func is site.node


def first_argument(site: Site | None) -> object:
    """Return the first argument of a called function if it is a constant or a global variable."""
    if site is not None and is_called(site):
        match site.parent.node.args:
            case [ast.Constant(value), *_]:
                return value
            case [ast.Call(ast.Attribute(ast.Name("re"), "escape")), *_]:
                return ""
            case [ast.Name(name), *_]:
                return site.source.value_of(name)
    return None


def name_argument(site: Site) -> str:
    """Return the attribute that a function such as `getattr` is called for, or `ANY_NAME`."""
    arguments = site.parent.node.args if is_called(site) else []
    match arguments[1:2] if last_name(site.node) == "getattr" else arguments:
        case [ast.Constant(str(name))] if name.isidentifier():
            return name
    return ANY_NAME
