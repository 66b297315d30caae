"""Retry rules: what an error implies about one attempt of a command, and whether to retry.

Within a session any command may be retried, because it is applied exactly once. An error is either
the command's final result, or means that the attempt is certainly not in the log, or that it may
be. The last two differ because an expired session can no longer detect duplicates, and because a
caller whose timeout expires needs to know whether the command may have been applied.
"""

from __future__ import annotations

from enum import Enum, auto

from raft.errors import (
    NotApplied,
    OutcomeUnknown,
    Refused,
    ResultDropped,
    SessionExpired,
    StaleSequence,
    Timeout,
    cause_of,
)


class Meaning(Enum):
    """What an error implies for a command that was sent in a session."""

    FINAL = auto()
    """The error is the command's final result."""
    AGAIN = auto()
    """This attempt is certainly not in the log; retry."""
    DOUBT = auto()
    """This attempt may be in the log; retry."""
    ENDED = auto()
    """The session has expired, and this attempt was not applied."""


def meaning(error: BaseException) -> Meaning:
    """Classify `error`. An unexpected error counts as an unknown outcome."""
    match error:
        case SessionExpired():
            return Meaning.ENDED
        case StaleSequence() | ResultDropped() | Refused():
            return Meaning.FINAL
        case NotApplied():
            return Meaning.AGAIN
        case Timeout():
            return Meaning.DOUBT if error.appended else Meaning.AGAIN
        case _:
            return Meaning.DOUBT


def outcome(error: BaseException, in_doubt: bool) -> BaseException:
    """Return the error to report for commands whose whole batch was rejected with `error`.

    If `in_doubt`, an earlier attempt may have been applied, so the outcome is unknown.
    """
    if not in_doubt:
        return error
    unknown = OutcomeUnknown(
        f"the first attempt had no answer, and the retry failed: {cause_of(error)}"
    )
    unknown.__cause__ = error
    return unknown
