"""Retry rules: what an error says of the copy that was sent, and whether to send another.

Within a session any command may be sent again: it takes effect once. An error may be the command's
answer, or the copy is certainly not in the log, or it may be in it. These differ because a session
that is gone takes its memory with it, and a caller at its timeout wants to know the outcome.
"""

from __future__ import annotations

from enum import Enum, auto

from raft.errors import (
    CommandError,
    CommandFailed,
    NotApplied,
    OutcomeUnknown,
    RaftError,
    Refused,
    ResultDropped,
    SessionExpired,
    StaleSequence,
    Timeout,
    cause_of,
)


class Meaning(Enum):
    """The fate of a session's command after an error."""

    FINAL = auto()
    """The error is the command's answer."""
    AGAIN = auto()
    """This copy is certainly not in the log; send it again."""
    DOUBT = auto()
    """This copy may be in the log; send it again."""
    ENDED = auto()
    """The session is gone; this copy was not executed."""


def meaning(error: BaseException) -> Meaning:
    """Return the meaning of `error`; an unforeseen one promises nothing."""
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
    """Return the error of the commands in a box that was refused as a whole.

    If the box was sent before, its commands may have been carried out then.
    """
    if not in_doubt:
        return error
    unknown = OutcomeUnknown(
        f"the first attempt had no answer, and the retry failed: {cause_of(error)}"
    )
    unknown.__cause__ = error
    return unknown


def final_error(error: RaftError, in_doubt: bool) -> BaseException | None:
    """Return the outcome of a session's command after `error`; None if it is to be sent again.

    `in_doubt` says whether an earlier copy may be in the log. The outcome `SessionExpired` means
    that no copy was applied, so the command may take a number of the next session.
    """
    if meaning(error) in (Meaning.AGAIN, Meaning.DOUBT):
        return None
    # These come from the state machine or the session's memory, so they hold for every copy.
    if isinstance(error, CommandError | CommandFailed | StaleSequence | ResultDropped):
        return error
    return outcome(error, in_doubt)
