"""The log observer of a node's process, which filters out Twisted's noisy lines."""

from __future__ import annotations

import logging
import math
import os
import re
import resource
import sys
import time
from collections.abc import Callable
from typing import Any, Final

from twisted.logger import (
    ILogObserver,
    LegacyLogObserverWrapper,
    LogEvent,
    Logger,
    LogLevel,
    textFileLogObserver,
)
from zope.interface import implementer

from raft.errors import BadConfiguration
from raft.ops.log_file import LogFile
from raft.runtime.application_log import take_unhandled

_log = Logger()

QUIET_SECONDS: Final = 600.0
"""The minimum time between two warnings that the process has run out of file descriptors."""
MORE_FILES: Final = "raise it with `ulimit -n` or systemd's LimitNOFILE"
OWN_PORT: Final = re.compile(r"(Peer listener|Client listener|HTTP server) starting on \d")
"""Twisted's line for each TCP port. It is dropped, because the node logs all ports in one line."""
LEVELS: Final = {
    logging.CRITICAL: LogLevel.critical,
    logging.ERROR: LogLevel.error,
    logging.WARNING: LogLevel.warn,
    logging.INFO: LogLevel.info,
}
BASIC_FORMAT: Final = re.compile(r"(INFO|WARNING):[\w.]+:")
"""A call of `logging.info` prints such lines to standard error, which twistd logs as errors."""


@implementer(ILogObserver)
class ProcessLog:
    """The log observer that replaces twistd's default one.

    Attributes:
        file: the log file, or None for syslog and standard output.
        is_standard_output: whether the log goes there.
    """

    def __init__(self, path: str, syslog_prefix: str | None = None) -> None:
        """Log to syslog, or to the file `path`, or to standard output if that is `-`."""
        self.file: LogFile | None = None
        self.is_standard_output = path == "-" and syslog_prefix is None
        self._quiet_until = -math.inf
        self._write: Callable[[LogEvent], None]
        if syslog_prefix is not None:
            from twisted.python.syslog import SyslogObserver

            emit: Any = SyslogObserver(syslog_prefix).emit
            self._write = LegacyLogObserverWrapper(emit)
            return
        try:
            self.file = None if path == "-" else LogFile(path)
        except OSError as error:
            raise BadConfiguration(
                f"{path}: cannot be written: {error.strerror}; give another --logfile"
            ) from error
        target: Any = self.file or sys.stdout
        self._write = textFileLogObserver(target)

    def __call__(self, event: LogEvent) -> None:
        """Write an event, but reduce Twisted's lines about EMFILE to an occasional warning.

        Twisted's "starting on" lines for the node's own TCP ports are dropped.
        """
        if OWN_PORT.match(str(event.get("log_text"))):
            return
        if printed := BASIC_FORMAT.match(str(event.get("log_io"))):
            event = {**event, "log_level": LEVELS[getattr(logging, printed[1])]}
        is_twisted = str(event.get("log_namespace")).startswith("twisted.")
        if not is_twisted or "EMFILE" not in f"{event.get('log_format')}{event.get('acceptError')}":
            self._write(event)
        elif time.monotonic() >= self._quiet_until:
            self._quiet_until = time.monotonic() + QUIET_SECONDS
            _log.warn(
                "The limit of {limit} open files is reached, and new connections are closed; "
                "{remedy}",
                limit=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
                remedy=MORE_FILES,
            )

    def start(self, module: str) -> None:
        """Take the unhandled records of `logging`, and warn if the log file cannot be rotated.

        Call this after twistd has changed the user. By then the application is imported.
        `module` is that of the state machine.
        """
        take_unhandled(_Records(self), module)
        if self.file is not None and not self.file.can_rotate:
            _log.warn(
                "{path} cannot be rotated: user {uid} may not write its directory; allow that, or "
                "use logrotate with copytruncate",
                path=self.file.path,
                uid=os.geteuid(),
            )


class _Records(logging.Handler):
    """Writes the records of `logging` that have no other handler to the node's log."""

    def __init__(self, log: ProcessLog) -> None:
        super().__init__()
        self._log = log

    def filter(self, record: logging.LogRecord) -> bool:
        # Twisted's events arrive in the log directly.
        return not type(record.msg).__module__.startswith("twisted.logger")

    def emit(self, record: logging.LogRecord) -> None:
        level = next((it for at, it in LEVELS.items() if record.levelno >= at), LogLevel.debug)
        try:
            Logger(record.name, observer=self._log).emit(level, "{text}", text=self.format(record))
        except Exception:
            self.handleError(record)


def check_open_files(needed: int) -> None:
    """Warn if the process's limit of open files is below `needed`."""
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if limit != resource.RLIM_INFINITY and limit < needed:
        _log.warn(
            "The limit of open files is {limit}, and this node may need {needed}; {remedy}",
            limit=limit,
            needed=needed,
            remedy=MORE_FILES,
        )
