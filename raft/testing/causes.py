"""Shows a test the exception behind a `CommandFailed`.

A client gets only the name of the exception's class, because its text may differ between the nodes,
or hold a secret. A test runs in the same process as its nodes, and so can be given all of it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from attrs import Factory, define

from raft.errors import CommandFailed
from raft.replica.error_facts import causes_of, class_name, safely, where
from raft.replica.outcomes import OWN_FILES


def described(error: BaseException) -> str:
    """Return the text and the line of an exception, to be appended to the name of its class."""
    return f" ({safely(lambda: str(error))}, at {where(error, OWN_FILES)})"


@define(eq=False)
class Exceptions:
    """The latest exception of each class that the state machines of one test have raised."""

    _by_class: dict[str, BaseException] = Factory(dict)

    def add(self, error: BaseException) -> None:
        """Keep `error`, with its traceback."""
        self._by_class[class_name(error)] = error

    def explain(self, error: object) -> None:
        """Give a `CommandFailed` its cause, also if it has led to `error`."""
        for each in causes_of(error) if isinstance(error, BaseException) else ():
            if isinstance(each, CommandFailed) and each.__cause__ is None:
                each.__cause__ = self._by_class.get(each.exception)

    @contextmanager
    def explaining(self) -> Iterator[None]:
        """Explain the error that ends the block."""
        try:
            yield
        except Exception as error:
            self.explain(error)
            raise
