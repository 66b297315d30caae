"""The `logging` loggers through which failures reach the application's error tracker."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress

# Without any handler, `logging` would print what the node's own log has already.
logging.getLogger("raft.calls").addHandler(logging.NullHandler())


def logger(name: str) -> logging.Logger:
    """Return an enabled logger. By default, each `dictConfig` disables all that exist by then."""
    found = logging.getLogger(name)
    found.disabled = False
    return found


def show_info(module: str) -> None:
    """Enable INFO in the package of `module`, unless the application has configured its logging.

    Other packages keep their level, because libraries log secrets at INFO, such as whole URLs.
    """
    root, package = logging.getLogger(), logging.getLogger(module.partition(".")[0])
    below = (
        each
        for name, each in list(root.manager.loggerDict.items())
        if name.partition(".")[0] == package.name and isinstance(each, logging.Logger)
    )
    handlers = (handler for each in (root, *below) for handler in each.handlers)
    has_handler = any(not isinstance(each, logging.NullHandler) for each in handlers)
    if not has_handler and root.level == logging.WARNING and not package.level:
        package.setLevel(logging.INFO)


def is_printed(record: logging.LogRecord, streams: Collection[object], but: object) -> bool:
    """Return whether a handler other than `but` writes `record` to one of `streams`."""
    source: logging.Logger | None = logging.getLogger(record.name)
    while source is not None:
        for each in source.handlers:
            prints = each is not but and getattr(each, "stream", 0) in streams
            if prints and record.levelno >= each.level and each.filter(record):
                return True
        source = source.parent
    return False


def report_call(place: str, error: BaseException) -> None:
    """Log the failure of a command or query as an error.

    For a record without an exception, Sentry 3 would take the `repr` of all variables on the stack.
    """
    # A handler of the application must not stop the node.
    with suppress(Exception):
        logger("raft.calls").error("A call has failed in %s", place, exc_info=error)
