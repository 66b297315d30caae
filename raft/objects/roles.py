"""The role that a call of a replicated class needs, whichever name the request uses."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection, Mapping
from typing import Any, Protocol, TypeVar

RoleHook = Callable[[Any], str]


class _Operation(Protocol):
    @property
    def name(self) -> str: ...

    @property
    def stored_name(self) -> str: ...

    @property
    def function(self) -> object: ...


T = TypeVar("T", bound=_Operation)


def by_request_name(operations: Collection[T]) -> dict[str, T]:
    """Return the method that each name selects. A stored name, which proxies send, comes first."""
    former = {getattr(it, "former_name", it.name): it for it in operations}
    return former | {it.name: it for it in operations} | {it.stored_name: it for it in operations}


def role_hook(instance: Any, operations: Collection[_Operation]) -> RoleHook | None:
    """Return a function that asks the object's `role_of` about the method that a call selects.

    `role_of` gets `[stored name, arguments]`. The call also needs an admin if `role_of` reserves
    another name of that method, unless it reserves all names that it does not know.
    """
    if (role_of := _declared_hook(instance)) is None:
        return None
    methods = by_request_name(operations)
    others = {it.name: _other_names(it, methods, instance._renamed) for it in operations}

    def reserves(name: str, arguments: object) -> bool:
        try:
            return role_of([name, arguments]) == "admin"
        except Exception:
            # It does not know this name.
            return False

    def role_of_call(command: Any) -> str:
        match command:
            case [str(name), *rest] if name in methods:
                method = methods[name]
                arguments = rest[0] if rest else {}
                is_reserved = any(reserves(each, arguments) for each in others[method.name])
                if is_reserved and not reserves("", arguments):
                    return "admin"
                return role_of([method.stored_name, arguments])
        return role_of(command)

    return role_of_call


def _other_names(
    method: _Operation, methods: Mapping[str, _Operation], renamed: Mapping[str, str]
) -> set[str]:
    """Return the later names and the aliases of a method, except those that select another one."""
    names = {name for name, each in methods.items() if each.function is method.function}
    for name in list(names):
        while (name := renamed.get(name, name)) not in names and name not in methods:
            names.add(name)
    return names - {method.stored_name}


def _declared_hook(instance: Any) -> RoleHook | None:
    """Return the object's method `role_of(command)`.

    A query of that name, or a helper with other parameters, belongs to the application.
    """
    member = inspect.getattr_static(instance, "role_of", None)
    if not inspect.isfunction(function := getattr(member, "__func__", member)):
        return None
    # From CPython 3.14 on, `inspect.signature` would evaluate the annotations, which may fail.
    code, method = inspect.unwrap(function).__code__, instance.role_of
    names = code.co_varnames[inspect.ismethod(method) : code.co_argcount]
    return method if names == ("command",) else None
