"""The parts of a client's questions, and the values in the answers."""

from __future__ import annotations

import math
from typing import Any

from twisted.protocols import amp

from raft.errors import (
    NotAppended,
    RaftError,
    Refused,
)
from raft.interfaces import ReadTerms
from raft.numbering import SESSION_BYTES, OpenedSession, SessionCall
from raft.transport.arguments import (
    NUMBER_END,
    BadValue,
    Result,
    error_from_description,
    unpack_results,
)
from raft.transport.boxes import (
    Box,
    gather,
    pair,
)
from raft.transport.commands import Question


class Results(list[Result]):
    """The results of a batch, and the state that they belong to, if that was asked for.

    Attributes:
        last_index: of the last command written, or the last entry that was applied; 0 if the
            node did not say.
        age_seconds: of a read, for how long the node has not known its state to be current.
    """

    last_index = 0
    age_seconds = math.inf


def response_in(command: type[Question], box: Box) -> dict[str, Any]:
    """Return the values of an answer, by the declaration of its question."""
    values: dict[str, Any] = command.parseResponse(amp.AmpBox(box), None)  # type: ignore[no-untyped-call]
    return values


def read_pairs(terms: ReadTerms) -> bytes:
    """Return the pairs of a `Read` that state its terms."""
    pairs = pair(b"min_index", b"%d" % terms.min_index)
    if terms.consistency:
        pairs += pair(b"consistency", terms.consistency.encode())
    if terms.max_age_seconds is not None:
        # Rounded down: the state is never older than the caller allows.
        pairs += pair(b"max_age_ms", b"%d" % int(terms.max_age_seconds * 1000))
    return pairs


def session_pairs(session: SessionCall) -> bytes:
    """Return the pairs of a `Write` that place its commands in a session."""
    return b"%b%b%b" % (
        pair(b"session", session.id),
        pair(b"first_sequence", b"%d" % session.sequence),
        pair(b"low_mark", b"%d" % session.low_mark),
    )


def opened_session(answer: dict[str, Any]) -> OpenedSession:
    """Return the session that an answer names."""
    session, results = answer["session"], answer["results"]
    if len(session) != SESSION_BYTES or results < 1:
        raise NotAppended("the answer makes no sense: it names no session")
    if not 0 < answer["timeout_us"] < NUMBER_END:
        raise NotAppended("the answer makes no sense: its session lasts for no time there is")
    seconds = answer["timeout_us"] / 1_000_000
    return OpenedSession(session, seconds, results, answer["results_bytes"])


def results_in(box: Box, count: int) -> Results:
    """Return the results of a batch of `count` items."""
    results = Results(unpack_results(gather(box, b"results")))
    if len(results) != count:
        raise BadValue(f"{len(results)} results for {count} items")
    if index := box.get(b"index"):
        results.last_index = _whole(index)
        age_ms = box.get(b"age_ms")
        results.age_seconds = math.inf if age_ms is None else _whole(age_ms) / 1000
    return results


def one_result(box: Box) -> Results:
    """Return the result of a box with one item."""
    return results_in(box, 1)


def _whole(text: bytes) -> int:
    """Return a number of an answer; a huge one would not even be a number of seconds."""
    if not text.isdigit() or len(text) > 19:
        raise BadValue(f"{text[:40]!r} is no whole number")
    return int(text)


def error_in(box: Box) -> RaftError:
    """Return the error that a box stands for."""
    code = box.get(b"_error_code", b"").decode("utf-8", "replace")
    description = box.get(b"_error_description", b"")
    if box.get(b"_error_code") == amp.UNHANDLED_ERROR_CODE:
        return Refused("the node does not know this question: it may be of an older version")
    return error_from_description(code, description)
