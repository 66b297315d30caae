"""The `logging` loggers through which failures reach the application's error tracker."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

_PYTHONS_LAST_RESORT: Final = getattr(logging, "_defaultLastResort", logging.lastResort)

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


def take_unhandled(handler: logging.Handler, module: str) -> bool:
    """Give `handler` the records that no handler of the application takes.

    A `NullHandler` silences a library, but not the package of `module`, which is the application.
    Returns False, and does nothing, if the application has its own handler of last resort.
    """
    if logging.lastResort is not _PYTHONS_LAST_RESORT:
        return False
    # Unlike a handler of the root logger, the last resort gets no record that a handler of the
    # application takes, and does not turn a later `basicConfig` into a call without effect.
    logging.lastResort = handler
    show_info(module)
    if (package := module.partition(".")[0]) != "raft":
        logging.getLogger(package).addHandler(_ToLastResort())
    return True


class _ToLastResort(logging.NullHandler):
    """Passes a record to the last resort if all the handlers that it reaches are null handlers."""

    def handle(self, record: logging.LogRecord) -> bool:
        source: logging.Logger | None = logging.getLogger(record.name)
        while source is not None:
            if not all(isinstance(each, logging.NullHandler) for each in source.handlers):
                return False
            source = source.parent if source.propagate else None
        last = logging.lastResort
        return bool(last and record.levelno >= last.level and last.handle(record))


def report_call(place: str, error: BaseException) -> None:
    """Log the failure of a command or query as an error.

    For a record without an exception, Sentry 3 would take the `repr` of all variables on the stack.
    """
    # A handler of the application must not stop the node.
    with suppress(Exception):
        logger("raft.calls").error("A call has failed in %s", place, exc_info=error)
