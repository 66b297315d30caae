"""Placeholders for the parts of a row that only a newer release can read.

Only the function of an index gets them. If it returns, its result does not depend on anything that
this release would have to guess.
"""

from __future__ import annotations

from typing import Any, NoReturn


class UnknownValueUsed(BaseException):
    """A function has used a placeholder. Its own `except Exception` must not hide that."""


def _refuse(*_: object) -> NoReturn:
    raise UnknownValueUsed


class _Unknown:
    """A value of which only the identity can be tested. Even `isinstance` raises."""


_OPERATORS = "add sub mul truediv floordiv mod divmod pow and or xor lshift rshift".split()
for _name in (
    *("getattribute", "repr", "format", "bool", "hash", "eq", "lt", "le", "gt", "ge"),
    *("len", "iter", "getitem", "index", "round", "trunc", "abs", "neg", "pos", "invert"),
    *_OPERATORS,
    *(f"r{each}" for each in _OPERATORS),
):
    setattr(_Unknown, f"__{_name}__", _refuse)


class _UnknownName(_Unknown):
    """The name of an enum's member, by which that member is hashed."""

    __hash__ = object.__hash__


def placeholder(plain: object) -> Any:
    """Return what replaces a value of an unknown type. A string may be a date, for example."""
    return plain if plain is None or type(plain) in (bool, float) else _Unknown()


def unknown_member(cls: Any, plain: Any, is_name: bool) -> Any:
    """Return a member that the enum `cls` lacks, of which `plain` is the name or the value."""
    base: Any = type(plain)
    member = base.__new__(cls, plain) if issubclass(cls, base) else object.__new__(cls)
    member._name_ = plain if is_name else _UnknownName()
    member._value_ = _Unknown() if is_name else plain
    return member
