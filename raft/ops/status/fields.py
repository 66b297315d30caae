"""How the fields of a status are described, and filled from plain values."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any, TypeVar

import msgspec

Facts = Mapping[str, Any]
"""A status, or an object in it, as plain values."""

_Struct = TypeVar("_Struct", bound=msgspec.Struct)


def subject(title: str) -> Callable[[str], msgspec.Meta]:
    """Return a function that describes a field, which the manual lists under `title`."""
    return lambda description: msgspec.Meta(title=title, description=description)


@cache
def described(struct: type[msgspec.Struct]) -> Mapping[str, msgspec.Meta]:
    """Return the `description` of each field of `struct`, with its subject as `title`."""
    return {each.name: each.type.__metadata__[0] for each in msgspec.structs.fields(struct)}


def known(struct: type[_Struct], facts: Facts) -> _Struct:
    """Return a `struct` with those of the `facts` for which it has a field."""
    return struct(**{key: facts[key] for key in struct.__struct_fields__ if key in facts})
