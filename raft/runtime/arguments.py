"""Checks of arguments that several public classes share."""

from __future__ import annotations

from decimal import Decimal
from inspect import isasyncgenfunction, isgeneratorfunction
from numbers import Real
from os import PathLike

from raft.errors import BadCommand, BadConfiguration


def refuse_plain(name: str, given: object, wanted: str) -> None:
    """Raise `BadConfiguration` if a string, path or number stands for the object `wanted`.

    Any other object passes, because a program's tests may give a substitute.
    """
    if isinstance(given, str | bytes | PathLike | int | float):
        raise BadConfiguration(f"{name} is a {type(given).__name__}; give {wanted}")


def require_seconds(name: str, given: object) -> None:
    """Raise `BadConfiguration` unless `given` is a number, such as for a `timedelta`."""
    if not isinstance(given, Real):
        raise BadConfiguration(f"{name} is {given!r}; give a number of seconds")


def require_text(name: str, given: object) -> None:
    """Raise `BadConfiguration` unless `given` is a string or None."""
    if not isinstance(given, str | None):
        raise BadConfiguration(f"{name} is {given!r}; give a string")


def refuse_generator(function: object) -> None:
    """Raise `TypeError` if a call of `function` would run none of its code under a lock."""
    if isgeneratorfunction(function) or isasyncgenfunction(function):
        raise TypeError("run() cannot run a generator; iterate over it while you hold the lock")


def refuse_decimals(conditions: object) -> None:
    """Raise `BadCommand` if a condition of a commit would order a `Decimal` as its string."""
    for each in conditions if isinstance(conditions, list | tuple) else ():
        match each:
            case ["value", _, "<" | ">" | "<=" | ">=", Decimal()]:
                raise BadCommand("a Decimal is compared as a string; use integers, such as cents")
