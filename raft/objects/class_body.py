"""Records what a class body declares, because a slip or a decorator may hide it afterwards."""

from __future__ import annotations

import inspect
import sys
from typing import Any


def declare(attribute: str, item: object) -> None:
    """Add `item` to a tuple in the class whose body, or whose `Meta`, is running."""
    frame: Any = sys._getframe(1)
    while frame.f_back is not None and (
        frame.f_code.co_flags & inspect.CO_OPTIMIZED or frame.f_code.co_name == "Meta"
    ):
        frame = frame.f_back
    if "__qualname__" in (body := frame.f_locals):
        body[attribute] = (*body.get(attribute, ()), item)


def hidden(kind: type, attribute: str) -> list[Any]:
    """Return the items that `declare` has recorded for `kind`, but that none of its bases has."""
    # The list is a copy, because another thread's first use of the class may add members to it.
    members = {id(each) for base in kind.__mro__ for each in [*vars(base).values()]}
    items = (each for base in kind.__mro__ for each in vars(base).get(attribute, ()))
    return [each for each in items if id(each) not in members]
