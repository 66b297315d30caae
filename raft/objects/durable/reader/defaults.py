"""Finds the fields of a class whose defaults are written out in its source."""

from __future__ import annotations

import ast
import inspect
import sys
import textwrap
from collections.abc import Hashable
from contextlib import suppress
from enum import Enum, EnumType
from functools import lru_cache
from importlib.util import resolve_name
from types import MemberDescriptorType, ModuleType
from typing import Any, Final

from raft.objects.durable.reader.source import last_name

_OF_LITERALS: Final = frozenset(
    "Decimal UUID date datetime timedelta ZoneInfo list tuple set frozenset deque dict defaultdict "
    "OrderedDict Counter int float str".split()
)
_KEEP_ORDER: Final = ("list", "tuple", "deque", "str")
_MUTATORS: Final = frozenset(
    "add append clear discard extend insert pop remove setdefault sort update".split()
)
_FIELDS: Final = ("field", "ib", "Field")
_HOOKS: Final = ("__init__", "__new__", "__post_init__", "__attrs_post_init__", "model_post_init")
_LIBRARIES: Final = ("builtins", "typing", "pydantic", "msgspec")
_UNREADABLE: Final = (OSError, SyntaxError, TypeError, ImportError, RecursionError)


@lru_cache(64)
def literal_defaults(kind: type) -> frozenset[str]:
    """Return their names. Any other default may differ at each start, as `time.time()` does."""
    found: dict[str, bool] = {}
    for cls in reversed(kind.__mro__):
        if "_raft_is_base" not in vars(cls) and _has_single_values(cls):
            with suppress(*_UNREADABLE):
                found |= _defaults_of(cls)
    return frozenset(name for name, is_literal in found.items() if is_literal)


def _has_single_values(cls: type) -> bool:
    """Return whether its source is worth parsing."""
    names = [*vars(cls), *getattr(cls, "__match_args__", ())]
    values = (vars(cls).get(each) for each in names if not each.startswith("_"))
    # This layer cannot import `OwnDefault`.
    holders = "OwnDefault", MemberDescriptorType.__name__
    return any(type(it).__name__ in holders or not hasattr(type(it), "__get__") for it in values)


@lru_cache(64)
def _statements(owner: Any) -> list[ast.stmt]:
    """Return the body of a class or of a module."""
    body = ast.parse(textwrap.dedent(inspect.getsource(owner))).body
    return body[0].body if isinstance(body[0], ast.ClassDef) and isinstance(owner, type) else body


def _defaults_of(cls: type) -> dict[str, bool]:
    """Return whether each default in the body of a class is written out."""
    return {
        last_name(each.target): _is_literal(each.value, cls)
        for each in _statements(cls)
        if isinstance(each, ast.AnnAssign) and each.value is not None
    }


def _module_of(owner: Any) -> Any:
    return owner if isinstance(owner, ModuleType) else sys.modules.get(owner.__module__)


def _is_literal(node: ast.expr, owner: Any) -> bool:
    """Return whether an expression in a class or module has the same value at each start."""
    with suppress(*_UNREADABLE):
        match node:
            case ast.Constant():
                return True
            case ast.Name(name):
                return _is_constant(name, owner)
            case ast.Attribute(ast.Name(outer), name):
                # It is the member of an enum, unless the module has something else of that name.
                found = getattr(_module_of(owner), outer, Enum)
                if isinstance(found, ModuleType):
                    return _is_constant(name, found)
                return name.isupper() and outer[0].isupper() and issubclass(type(found), EnumType)
            case ast.Call():
                return _is_literal_call(node, owner)
            case ast.UnaryOp() | ast.BinOp() | ast.Tuple() | ast.List() | ast.Set() | ast.Dict():
                parts = (each for each in ast.iter_child_nodes(node) if isinstance(each, ast.expr))
                return all(_is_literal(it, owner) for it in parts)
    return False


def _is_literal_call(call: ast.Call, owner: Any) -> bool:
    name, named = last_name(call.func), {each.arg: each.value for each in call.keywords}
    first = call.args[0] if call.args else None
    if name in (*_FIELDS, "Factory"):
        factory = first if name == "Factory" else named.get("default_factory", named.get("factory"))
        if isinstance(factory, ast.Lambda):
            return _is_literal(factory.body, owner)
        default = ast.Call(factory, [], []) if factory else named.get("default", first)
        return default is not None and _is_literal(default, owner)
    if name in _KEEP_ORDER and not isinstance(first, ast.List | ast.Tuple | ast.Constant | None):
        # Its argument may be a set, whose order differs in each process.
        return False
    given = *call.args[name == "defaultdict" :], *named.values()
    is_pure = name in _OF_LITERALS or _is_plain_class(getattr(_module_of(owner), name, None))
    return is_pure and all(_is_literal(each, owner) for each in given)


def _is_plain_class(cls: object) -> bool:
    """Return whether `cls` is a class whose instances have only their arguments and literals."""
    # In a pydantic schema, such a type stands for a validator, even one in an annotation.
    if not isinstance(cls, type) or "'function-" in str(vars(cls).get("__pydantic_core_schema__")):
        return False
    own = [it for it in cls.__mro__ if it.__module__.partition(".")[0] not in _LIBRARIES]
    methods = (it for each in own for it in _statements(each) if isinstance(it, ast.FunctionDef))
    # A decorator may make a method a validator, or the factory of a default.
    if any(
        it.name in _HOOKS or {*map(last_name, it.decorator_list)} - {"property"} for it in methods
    ):
        return False
    return bool(own) and all(all(_defaults_of(each).values()) for each in own)


def _is_constant(name: str, owner: Any) -> bool:
    """Return whether a class or module binds a name only once, and to a literal."""
    match [each for each in _statements(owner) if _binds(each, name)]:
        case [] if isinstance(owner, type):
            return _is_constant(name, _module_of(owner))
        case [ast.Assign([ast.Name()], value) | ast.AnnAssign(value=ast.expr() as value)]:
            return _is_literal(value, owner) and not _may_change(name, owner)
        case [ast.ImportFrom(module, names, level)]:
            source = sys.modules.get(resolve_name("." * level + (module or ""), owner.__package__))
            return any(
                _is_constant(it.name, source) for it in names if (it.asname or it.name) == name
            )
    return False


def _may_change(name: str, owner: Any) -> bool:
    """Return whether a class or module may rebind a constant, or fill it after its assignment."""
    is_mutable = not isinstance(vars(owner).get(name), Hashable)
    for statement in _statements(owner):
        for node in ast.walk(statement):
            match node:
                case ast.Global(names) if name in names:
                    return True
                case ast.Subscript(ast.Name(id), ctx=ast.Store() | ast.Del()) if id == name:
                    return True
                case ast.Attribute(ast.Name(id), method) if id == name and method in _MUTATORS:
                    return True
                # A call that is a statement of its own, as in `load(SETTINGS)`, has an effect.
                case ast.Name(id) if id == name and is_mutable and isinstance(statement, ast.Expr):
                    return True
    return False


def _binds(statement: ast.stmt, name: str) -> bool:
    if isinstance(statement, ast.FunctionDef | ast.ClassDef):
        return statement.name == name
    return any(
        (isinstance(it, ast.Name) and it.id == name and isinstance(it.ctx, ast.Store))
        or (isinstance(it, ast.alias) and (it.asname or it.name) == name)
        for it in ast.walk(statement)
    )
