"""The source of a generated function, and the only place in which txraft executes one.

It is made from the application's classes, and never from stored or received data. A name of the
application is a string literal in it, or else a plain attribute name behind a dot. All other
objects are given to the function as globals.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from itertools import count
from keyword import iskeyword
from types import CodeType
from typing import Any, Final

MOST_LEVELS: Final = 12
"""Deeper parts of a value are left to their converters. Python allows 20 nested loops."""
MOST_FIELDS: Final = 48
"""One function converts at most so many fields of records, because compiling holds the GIL."""


def is_plain_name(name: str) -> bool:
    """Return whether `name` means only itself behind a dot. Python normalizes other alphabets."""
    is_word = type(name) is str and name.isascii() and name.isidentifier()
    return is_word and not iskeyword(name) and not name.startswith("__")


def dict_display(expressions: Mapping[str, str]) -> str:
    """Return the expression of a dict with these keys."""
    return "{" + ", ".join(f"{str.__repr__(at)}: {it}" for at, it in expressions.items()) + "}"


@lru_cache(256)
def _compiled(source: str) -> CodeType:
    return compile(source, "<string>", "exec")


class FunctionSource:
    """Collects the lines of one function."""

    def __init__(self, parameters: str, most_fields: int = MOST_FIELDS) -> None:
        self._lines = [f"def convert({parameters}):"]
        self._indent = 1
        self._numbers = count()
        self._fields_left = most_fields
        # `may_raise_in` would otherwise take the function for the application's code.
        self._globals: dict[str, Any] = {"__name__": __name__}

    def reserve(self, field_count: int) -> bool:
        """Count the fields of a record if the function has room for them, and return whether so."""
        if has_room := field_count <= self._fields_left:
            self._fields_left -= field_count
        return has_room

    def lazy_function(self, generate: Callable[[], Callable[[Any], Any]]) -> str:
        """Return the name of a new global function, which is generated at its first call."""
        namespace = self._globals

        def first_call(value: object) -> Any:
            namespace[name] = generate()
            return namespace[name](value)

        name = self.constant(first_call)
        return name

    def constant(self, value: object) -> str:
        """Return the name of a new global with this value."""
        name = f"c{next(self._numbers)}"
        self._globals[name] = value
        return name

    def variable(self, expression: str = "") -> str:
        """Return the name of a new variable, and assign `expression` to it if there is one."""
        name = f"v{next(self._numbers)}"
        if expression:
            self.add(f"{name} = {expression}")
        return name

    def attribute(self, owner: str, name: str) -> str:
        """Return the expression that reads an attribute."""
        if is_plain_name(name):
            return f"{owner}.{name}"
        return f"getattr({owner}, {self.constant(name)})"

    def add(self, line: str) -> None:
        """Append a statement."""
        self._lines.append("    " * self._indent + line)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """Append a compound statement, whose body is what the `with` block adds."""
        self.add(f"{head}:")
        self._indent += 1
        yield
        self._indent -= 1

    def function(self, result: str) -> Callable[..., Any]:
        """Return the function, which ends by returning the expression `result`."""
        self.add(f"return {result}")
        exec(_compiled("\n".join(self._lines)), self._globals)  # noqa: S102
        found: Callable[..., Any] = self._globals.pop("convert")
        # CPython specializes a code object for one set of globals, so each function needs a copy.
        found.__code__ = found.__code__.replace()
        return found
