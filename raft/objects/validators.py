"""A description of the validators and hooks of stored classes, which members compare.

This code decides whether a stored value can be read, but it is not in the schema. The description
is made from source text, because bytecode and the objects of attrs differ between installations of
the same code. It does not cover the functions and constants that a class only refers to.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable
from functools import lru_cache
from itertools import dropwhile
from typing import Any

from raft.objects.values import HOOKS, record_classes


def describe_validators(annotations: Iterable[Any]) -> bytes:
    """Describe the validators and hooks that decoding these types runs; b"" if there are none."""
    kinds = {base for it in annotations for kind in record_classes(it) for base in kind.__mro__}
    return "".join(sorted({_description(kind) for kind in kinds})).encode()


@lru_cache(maxsize=1024)
def _description(kind: type) -> str:
    """Return the names of the validated fields and hooks that `kind` defines, with its source."""
    fields = vars(kind).get("__attrs_attrs__", ())
    names = [each.name for each in fields if each.validator and not each.inherited]
    names += [hook for hook in HOOKS if hook in vars(kind)]
    return "\n".join([*names, *_source_lines(kind), ""]) if names else ""


def _source_lines(kind: type) -> list[str]:
    """Return the lines of a class, or none if its source is not available.

    Decorators, comments and blank lines are left out, because versions of Python differ in which
    of them belong to a class.
    """
    try:
        lines = [each.strip() for each in inspect.getsourcelines(kind)[0]]
    except (OSError, TypeError, SyntaxError):
        return []
    body = dropwhile(lambda each: not each.startswith("class "), lines)
    return [each for each in body if each and not each.startswith("#")]
