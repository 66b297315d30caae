"""Encodes the results of requests, and delivers them to callers at the end of a turn.

A caller's callback may write again, cancel other requests or stop the node. In the middle of a turn
it would find the node in an inconsistent state. At the end of the turn these are ordinary calls,
which the next turn handles.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

import msgspec
from attrs import Factory, define
from twisted.logger import Logger

from raft.codec import PLAIN
from raft.codec.encoding import LARGEST_ANSWER_BYTES, too_large
from raft.errors import CommandFailed, RaftError, ResultDropped, from_wire
from raft.replica.outcomes import NOTHING as NOTHING
from raft.replica.outcomes import encoded_error
from raft.transport.arguments import pack_array

_log = Logger()

Outcome = tuple[str, bytes]
"""One command's encoded result, as the replica gives it: (error code or "", MessagePack)."""

Answered = Callable[[list[Outcome] | RaftError], None]
"""A callback that is called once, with a batch's outcomes in order or an error for all of it."""


_encode: Final = msgspec.msgpack.Encoder().encode

LARGEST_BYTES: Final = LARGEST_ANSWER_BYTES
"""The maximum size of the results in one box, which leaves space for the box's other fields."""
FRAME_BYTES: Final = 64
"""An upper bound on the encoding overhead of one result."""
NO_FACTS: Final = b"\x80"
DROPPED: Final[Outcome] = (ResultDropped.code, NO_FACTS)
"""The outcome that replaces a command's result if that does not fit into the response."""
TOO_LARGE: Final[Outcome] = encoded_error(too_large())
"""The outcome that replaces a query's result if that does not fit into the response."""
NO_MEMORY: Final[Outcome] = encoded_error(CommandFailed("MemoryError"))
"""The outcome that replaces a query's result if there is no memory for the response."""
SMALL_RESPONSE_BYTES: Final = 64 << 10
"""How many bytes of results a response keeps if there is no memory for all."""


def pack_outcomes(outcomes: list[Outcome], unfit: Outcome = DROPPED) -> bytes:
    """Return the outcomes of a batch in their wire format, without decoding them.

    A result that would make the response larger than clients accept is replaced by `unfit`.
    If memory runs out, the large results are replaced too.
    """
    try:
        packed = _packed(outcomes)
        if len(packed) <= LARGEST_BYTES:
            return packed
        return _packed(_fitting(outcomes, unfit, LARGEST_BYTES - FRAME_BYTES * len(outcomes)))
    except MemoryError:
        # A command has been applied, so it must not appear to have failed.
        unfit = DROPPED if unfit is DROPPED else NO_MEMORY
        return _packed(_fitting(outcomes, unfit, SMALL_RESPONSE_BYTES))


def _packed(outcomes: list[Outcome]) -> bytes:
    if len(outcomes) == 1 and not outcomes[0][0]:
        return b"\x91\x92\xa0" + outcomes[0][1]
    return pack_array(
        [
            b"\x92\xa0" + encoded if not code else b"\x92" + _encode(code) + encoded
            for code, encoded in outcomes
        ]
    )


def _fitting(outcomes: list[Outcome], unfit: Outcome, left: int) -> list[Outcome]:
    """Replace the outcomes beyond `left` bytes. An error keeps its code, but loses its details."""
    found: list[Outcome] = []
    for code, encoded in outcomes:
        if len(encoded) <= left:
            found.append((code, encoded))
            left -= len(encoded)
        else:
            found.append((code, NO_FACTS) if code else unfit)
    return found


def pack_outcome(outcome: Outcome, unfit: Outcome = DROPPED) -> bytes:
    """Return the wire format of a batch that has a single outcome."""
    code, encoded = outcome
    if code or len(encoded) > LARGEST_BYTES - FRAME_BYTES:
        return pack_outcomes([outcome], unfit)
    try:
        return b"\x91\x92\xa0" + encoded
    except MemoryError:
        return pack_outcomes([outcome], unfit)


def error_of(outcome: Outcome) -> RaftError:
    """Return the exception for an outcome that has an error code.

    The error's details are decoded as plain values, whatever codec the application uses.
    """
    code, encoded = outcome
    facts = PLAIN.decode_trusted(encoded)
    return from_wire(code, facts if isinstance(facts, dict) else {})


def as_received(error: RaftError) -> RaftError:
    """Return an application's error as a client would receive it, as one of txraft's classes."""
    return error_of(encoded_error(error))


class Answerable(Protocol):
    """A batch whose caller is waiting for an answer."""

    answered: bool

    def close(self) -> Answered:
        """Mark the batch as answered, release its data, and return its answer callback."""


def nobody(_: list[Outcome] | RaftError) -> None:
    """Discard an answer. This is the callback of a batch that no caller is waiting for."""


def never() -> bool:
    """Return False, so that `Answers.give` delivers every answer."""
    return False


@define(eq=False)
class Answers:
    """A queue of answers that are ready but have not been delivered yet."""

    due: deque[tuple[Answered, list[Outcome] | RaftError]] = Factory(deque)

    def put(self, batch: Answerable, result: list[Outcome] | RaftError) -> None:
        """Answer `batch` at the end of the turn, unless it is answered already."""
        if not batch.answered:
            self.due.append((batch.close(), result))

    def give(self, enough: Callable[[], bool] = never) -> None:
        """Deliver the queued answers until `enough` returns true. The rest stay queued.

        An exception from one callback is logged and does not affect the others.
        """
        while self.due and not enough():
            answer, result = self.due.popleft()
            try:
                answer(result)
            except Exception:
                _log.failure(
                    "The callback for a request's answer raised an exception; this is a bug"
                )
