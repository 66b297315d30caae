"""What a replicated class declares: commands, queries and refusals.

Python cannot derive the type of a proxy from a class. So a proxy inherits from the class, and each
method is a descriptor whose type depends on the instance through which it is reached.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial, update_wrapper
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, overload

from twisted.internet.defer import Deferred

from raft.errors import Refused

P = ParamSpec("P")
R = TypeVar("R")


class Refusal(Refused):
    """The base of the exceptions with which a method refuses a call; nothing has changed then.

    Make a subclass an attrs class or a dataclass to give it fields. A proxy raises it with the same
    class and values. Define or import it in the module of the replicated class, so that the schema
    guards it.
    """

    def __str__(self) -> str:
        return repr(self)


class Remote:
    """The base of all proxies."""

    def _call(self, name: str, /, *args: object, **named: object) -> Any:
        raise NotImplementedError


class ReturnsDeferreds(Remote):
    """A proxy whose methods return Deferreds."""


class ReturnsCoroutines(Remote):
    """A proxy whose methods are coroutines."""


class Method(Generic[P, R]):
    """A method that `command` or `query` has marked."""

    def __init__(self, function: Callable[Concatenate[Any, P], R], is_command: bool) -> None:
        self.function: Any = function
        self.is_command = is_command
        self.name = ""
        update_wrapper(self, function)  # type: ignore[arg-type]

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    @overload
    def __get__(self, instance: None, owner: type, /) -> Self: ...

    @overload
    def __get__(self, instance: ReturnsDeferreds, owner: type, /) -> Callable[P, Deferred[R]]: ...

    @overload
    def __get__(
        self, instance: ReturnsCoroutines, owner: type, /
    ) -> Callable[P, Coroutine[Any, Any, R]]: ...

    @overload
    def __get__(self, instance: object, owner: type, /) -> Callable[P, R]: ...

    def __get__(self, instance: Any, owner: type, /) -> Any:
        if instance is None:
            return self
        if isinstance(instance, Remote):
            return partial(instance._call, self.name)
        return partial(self._call_here, instance)

    def _call_here(self, instance: Any, /, *args: object, **named: object) -> Any:
        machine = instance._machine
        if self.is_command and machine is not None and machine.context is None:
            raise TypeError(f"{self.name} is a command; call it through a proxy, or from a command")
        return self.function(instance, *args, **named)


def command(function: Callable[Concatenate[Any, P], R]) -> Method[P, R]:
    """Mark a method that changes the state. It runs on every node, and must be deterministic.

    It is atomic: if it raises, all that it has changed is put back. Annotate its arguments and its
    result. Take time and randomness from `self.context`.
    """
    return Method(function, is_command=True)


def query(function: Callable[Concatenate[Any, P], R]) -> Method[P, R]:
    """Mark a method that only reads. It runs on one node, and sees all commands that have ended."""
    return Method(function, is_command=False)
