"""A description of the validators and hooks of stored classes, which members compare.

This code decides whether a stored value can be read, but it is not in the schema. The description
is made from source text, because bytecode and the objects of attrs differ between installations of
the same code. It does not cover the functions and constants that a class only refers to.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from raft.objects.frozen.values import HOOKS, record_classes, runs_code
from raft.objects.migrations import module_source

_LIBRARIES: Final = frozenset({*sys.stdlib_module_names, "msgspec"})
"""The packages of base classes whose source differs between installations."""


def describe_validators(annotations: Mapping[str, Any]) -> bytes:
    """Describe the code that runs when these fields are decoded; return b"" if there is none."""
    lines = []
    for name, annotation in sorted(annotations.items()):
        if runs_code(annotation):
            bases = (base for kind in record_classes(annotation) for base in kind.__mro__)
            lines += [name, *(line for base in bases for line in _description(base))]
    return "\n".join(lines).encode()


def _description(kind: type) -> Iterator[str]:
    """Yield the validated fields and the hooks of `kind`, and its source if that is available."""
    yield from (each.name for each in vars(kind).get("__attrs_attrs__", ()) if each.validator)
    yield from (hook for hook in HOOKS if hook in vars(kind))
    if kind.__module__.partition(".")[0] not in _LIBRARIES:
        with suppress(KeyError, SyntaxError, TypeError, ValueError):
            yield _classes_in(module_source(kind)).get(kind.__name__, "")


@lru_cache(maxsize=32)
def _classes_in(source: str) -> dict[str, str]:
    """Return the text of each class in a module by its name; that of equal names is joined."""
    lines, found = source.split("\n"), dict[str, str]()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ClassDef):
            first = min([node.lineno, *(each.lineno for each in node.decorator_list)])
            text = "\n".join(lines[first - 1 : node.end_lineno])
            found[node.name] = found.get(node.name, "") + text
    return found
