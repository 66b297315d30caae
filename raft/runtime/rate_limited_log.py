"""A rate-limited log for events that anyone can cause. It counts the lines that it suppresses.

Without the limit, anyone who can connect could fill the disk with log lines.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import Factory, define
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from raft.runtime.clock import elapsed_seconds

BURST_LINES: Final = 20
"""How many lines of one kind may be logged in a burst."""
SECONDS_PER_LINE: Final = 6.0
"""After a burst, one more line of that kind is allowed per this many seconds."""
MOST_KINDS: Final = 256

_LEFT_OUT: Final = " ({left_out} lines like this one were left out before it)"


@define
class _Kind:
    """The token bucket for the lines of one format and subject."""

    allowed: float
    at: float
    left_out: int = 0


@define(eq=False)
class RateLimitedLog:
    """Logs each kind of line at a limited rate: a burst at first, then one every few seconds.

    A kind is a format string together with the optional subject `about`. Use only subjects with few
    distinct values, such as member ids. The first line after a suppression says how many were left
    out.

    Attributes:
        logger: where lines go.
        clock: returns monotonic seconds.
        left_out_count: the total number of suppressed lines.
    """

    logger: Logger
    clock: Callable[[], float] = elapsed_seconds
    left_out_count: int = 0
    _kinds: dict[tuple[str, str], _Kind] = Factory(dict)

    def warn(self, format: str, about: str = "", **fields: object) -> None:
        """Log `format` with `fields` as a warning, unless the rate limit suppresses it."""
        self._emit(LogLevel.warn, format, about, fields)

    def allows(self, format: str, about: str = "") -> bool:
        """Return whether the next line of this kind would be logged."""
        return self._kind(format, about).allowed >= 1.0

    def info(self, format: str, about: str = "", **fields: object) -> None:
        """Log `format` with `fields` at the info level, unless the rate limit suppresses it."""
        self._emit(LogLevel.info, format, about, fields)

    def failure(self, format: str, failure: Failure, about: str = "", **fields: object) -> None:
        """Log a failure with its traceback, unless the rate limit suppresses it."""
        self._emit(LogLevel.critical, format, about, {**fields, "log_failure": failure})

    def _emit(self, level: LogLevel, format: str, about: str, fields: dict[str, object]) -> None:
        kind = self._kind(format, about)
        if kind.allowed < 1.0:
            kind.left_out += 1
            self.left_out_count += 1
            return
        kind.allowed -= 1.0
        if kind.left_out:
            fields["left_out"], kind.left_out = kind.left_out, 0
            format += _LEFT_OUT
        self.logger.emit(level, format, **fields)

    def _kind(self, format: str, about: str) -> _Kind:
        now = self.clock()
        kind = self._kinds.get((format, about))
        if kind is None:
            if len(self._kinds) >= MOST_KINDS:
                # There are too many subjects to track, so the further ones share one limit.
                about = ""
            kind = self._kinds.setdefault((format, about), _Kind(BURST_LINES, now))
        # A clock that was set back neither adds nor removes tokens.
        kind.allowed = min(BURST_LINES, kind.allowed + max(0.0, now - kind.at) / SECONDS_PER_LINE)
        kind.at = now
        return kind
