"""Evaluation of annotations: forward references, type variables, aliases and qualifiers."""

from __future__ import annotations

import builtins
import inspect
import sys
import types
import typing
from collections.abc import Iterator, Mapping
from typing import Annotated, Any, Final, NamedTuple, TypeVar, get_args, get_origin, get_type_hints

import msgspec

from raft.objects.durable.values.pydantic_support import constraints_among
from raft.objects.durable.values.record_classes import unresolved

_QUALIFIERS: Final = ("Final", "NotRequired", "ReadOnly", "Required")
_ERRORS: Final = (AttributeError, NameError, SyntaxError, TypeError)


class Member(NamedTuple):
    """A type that is neither a union nor another name for a type, with its constraints."""

    hint: Any
    limits: tuple[object, ...] = ()
    is_from_alias: bool = False


def written_annotations(cls: type) -> dict[str, Any]:
    """Return the annotations of a class without its bases. Unknown names stay unevaluated."""
    if (lazy := sys.modules.get("annotationlib")) is not None and sys.version_info[:2] >= (3, 14):
        _unhide_types(getattr(cls, "__annotate__", None))
        return dict(lazy.get_annotations(cls, format=lazy.Format.FORWARDREF))
    return dict(inspect.get_annotations(cls))


def _unhide_types(annotate: Any) -> None:
    """Let `list` in the annotations of a class mean the type, although a method has that name.

    CPython 3.14 evaluates annotations late, and looks into the complete class body first.
    """
    if not inspect.isfunction(annotate):
        return
    cells = dict(zip(annotate.__code__.co_freevars, annotate.__closure__ or (), strict=True))
    if (cell := cells.get("__classdict__")) is not None:
        body, outer = cell.cell_contents, {*vars(builtins), *annotate.__globals__, *cells}
        if hiding := {at for at in outer & body.keys() if hasattr(type(body[at]), "__get__")}:
            cell.cell_contents = {at: each for at, each in body.items() if at not in hiding}


def hint_of(generic: Any, name: str) -> Any:
    """Return the evaluated annotation of an attribute of a class, or of `Class[arguments]`."""
    cls, variables = get_origin(generic) or generic, variables_of(generic)
    for owner in cls.__mro__:
        if name in (written := written_annotations(owner)):
            holder = type("Holder", (), {"__annotations__": {name: written[name]}})
            own = {it.__name__: it for it in (*getattr(owner, "__type_params__", ()), owner)}
            # The module comes first, so that a field may have the name of its type.
            module = vars(sys.modules.get(owner.__module__, types))
            try:
                hint = get_type_hints(holder, {**vars(owner), **own}, {**module, **own}, True)[name]
            except _ERRORS as error:
                raise unresolved(error) from error
            # A TypedDict has the annotations of its bases, which are not in its `__mro__`.
            inherited = {at: it for each in variables.values() for at, it in each.items()}
            known = inherited if issubclass(cls, dict) else {}
            return substituted(hint, {**known, **variables.get(owner, {})})
    return getattr(getattr(getattr(cls, "__attrs_attrs__", None), name, None), "type", None) or Any


def hints_of_method(cls: type, name: str, function: Any) -> dict[str, Any]:
    """Return the evaluated annotations of the method `name` of a class."""
    owner = next(each for each in cls.__mro__ if name in vars(each))
    generics = (*getattr(owner, "__type_params__", ()), *getattr(function, "__type_params__", ()))
    nested = {at: each for at, each in vars(owner).items() if isinstance(each, type)}
    names = nested | {each.__name__: each for each in (*generics, owner)}
    _unhide_types(getattr(inspect.unwrap(function), "__annotate__", None))
    try:
        hints = get_type_hints(function, localns=names, include_extras=True)
    except _ERRORS as error:
        raise unresolved(error) from error
    variables = variables_of(cls).get(owner, {})
    return {at: substituted(each, variables) for at, each in hints.items()}


def variables_of(generic: Any) -> dict[type, dict[Any, Any]]:
    """Return the values of the type variables of a class, and of those of each of its bases."""
    cls = get_origin(generic) or generic
    own = dict(zip(getattr(cls, "__parameters__", ()), get_args(generic), strict=False))
    found = {cls: own}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = get_origin(base) or base
        if isinstance(origin, type) and origin.__module__ != "typing":
            found = variables_of(substituted(base, own)) | found
    return found


def substituted(hint: Any, variables: Mapping[Any, Any]) -> Any:
    """Return an annotation with the given type variables replaced."""
    if isinstance(hint, TypeVar):
        return variables.get(hint, hint)
    if variables and get_origin(hint) and (names := getattr(hint, "__parameters__", ())):
        return hint[tuple(variables.get(each, each) for each in names)]
    return hint


def qualifiers_of(hint: Any) -> set[str]:
    """Return the names of the qualifiers around a type, such as `NotRequired`."""
    if get_origin(hint) is Annotated:
        return qualifiers_of(get_args(hint)[0])
    name = getattr(get_origin(hint) or hint, "_name", "")
    if name not in (*_QUALIFIERS, "ClassVar"):
        return set()
    return {name}.union(*map(qualifiers_of, get_args(hint)))


def members_of(
    hint: Any, limits: tuple[object, ...] = (), is_from_alias: bool = False
) -> Iterator[Member]:
    """Yield the members of a union, or the one type that any other annotation stands for."""
    origin, given = get_origin(hint), get_args(hint)
    named, inner = origin or hint, None
    if origin is Annotated:
        found = (each for each in given[1:] if isinstance(each, msgspec.Meta))
        inner = given[:1]
        limits = (*limits, *filter(_has_constraints, found), *constraints_among(given[1:]))
    elif origin in (typing.Union, types.UnionType):
        inner = given
    elif type(named).__name__ == "_SpecialForm" or getattr(named, "_name", "") in _QUALIFIERS:
        inner = (given or (Any,)) if named._name in _QUALIFIERS else None
    elif isinstance(hint, TypeVar):
        inner = hint.__constraints__ or (hint.__bound__ or Any,)
    elif hasattr(hint, "__supertype__"):
        inner = (hint.__supertype__,)
    elif type(named).__name__ == "TypeAliasType":
        variables = dict(zip(named.__type_params__, given, strict=False))
        inner, is_from_alias = (substituted(named.__value__, variables),), True
    elif isinstance(hint, str | typing.ForwardRef):
        # Only an alias that contains itself by its name keeps one. Such aliases describe JSON.
        inner = (Any,)
    if inner is None:
        yield Member(types.NoneType if hint is None else hint, limits, is_from_alias)
    for each in inner or ():
        yield from members_of(each, limits, is_from_alias)


def without_aliases(hint: Any) -> Any:
    """Return a type without its aliases and constraints. Each `NewType` within it stays."""
    origin, given = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return without_aliases(given[0])
    if type(named := origin or hint).__name__ == "TypeAliasType":
        variables = dict(zip(named.__type_params__, given, strict=False))
        return without_aliases(substituted(named.__value__, variables))
    return (
        types.GenericAlias(tuple, tuple(map(without_aliases, given))) if origin is tuple else hint
    )


def _has_constraints(meta: msgspec.Meta) -> bool:
    names = "gt ge lt le multiple_of pattern min_length max_length tz".split()
    return any(getattr(meta, name) is not None for name in names)
