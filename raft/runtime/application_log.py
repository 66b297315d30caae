"""The `logging` loggers through which failures reach the application's error tracker."""

from __future__ import annotations

import logging
from contextlib import suppress

# Without any handler, `logging` would print what the node's own log has already.
logging.getLogger("raft.calls").addHandler(logging.NullHandler())


def logger(name: str) -> logging.Logger:
    """Return an enabled logger. By default, each `dictConfig` disables all that exist by then."""
    found = logging.getLogger(name)
    found.disabled = False
    return found


def report_call(place: str, error: BaseException) -> None:
    """Log the failure of a command or query as an error.

    For a record without an exception, Sentry 3 would take the `repr` of all variables on the stack.
    """
    # A handler of the application must not stop the node.
    with suppress(Exception):
        logger("raft.calls").error("A call has failed in %s", place, exc_info=error)
