"""Answers on their way to callers: all of a turn are given at its end.

What a caller does when it is answered is not known here: it may write again, cancel what
else it waits for, or stop the node. In the middle of a turn each of these would meet a
node that is half way; at its end they are ordinary calls, and belong to the next turn.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, Protocol

import msgspec
from attrs import Factory, define
from twisted.logger import Logger

from raft.codec import PLAIN
from raft.errors import CommandError, RaftError, ResultDropped, from_wire
from raft.replica.outcomes import NOTHING as NOTHING
from raft.replica.outcomes import encoded_error
from raft.transport.arguments import pack_array
from raft.transport.client.boxes import ANSWER_BYTES

_log = Logger()

Outcome = tuple[str, bytes]
"""One command's encoded result, as the replica gives it: (error code or "", MessagePack)."""

Answered = Callable[[list[Outcome] | RaftError], None]
"""Takes all outcomes of a batch in order, or the error of the whole; once."""


_encode: Final = msgspec.msgpack.Encoder().encode

LARGEST_BYTES: Final = ANSWER_BYTES - (1 << 20)
"""The most that the results of one box may have; the rest is for what is around them."""
FRAME_BYTES: Final = 64
"""More than what stands around a result."""
NO_FACTS: Final = b"\x80"
DROPPED: Final[Outcome] = (ResultDropped.code, NO_FACTS)
"""What stands in the place of a command's result for which there is no room."""
TOO_LARGE: Final[Outcome] = encoded_error(
    CommandError("too-large", f"the answer has more than {LARGEST_BYTES} bytes; ask for less")
)
"""What stands in the place of a query's answer for which there is no room."""


def pack_outcomes(outcomes: list[Outcome], unfit: Outcome = DROPPED) -> bytes:
    """Return the results of a batch as the wire carries them; nothing is decoded.

    A result that would make the answer larger than clients take is replaced by `unfit`.
    """
    packed = _packed(outcomes)
    return packed if len(packed) <= LARGEST_BYTES else _packed(_fitting(outcomes, unfit))


def _packed(outcomes: list[Outcome]) -> bytes:
    return pack_array(
        [
            b"\x92\xa0" + encoded if not code else b"\x92" + _encode(code) + encoded
            for code, encoded in outcomes
        ]
    )


def _fitting(outcomes: list[Outcome], unfit: Outcome) -> list[Outcome]:
    """Return what there is room for; an error stays what it is, without its facts."""
    left = LARGEST_BYTES - FRAME_BYTES * len(outcomes)
    found: list[Outcome] = []
    for code, encoded in outcomes:
        if len(encoded) <= left:
            found.append((code, encoded))
            left -= len(encoded)
        else:
            found.append((code, NO_FACTS) if code else unfit)
    return found


def pack_outcome(outcome: Outcome, unfit: Outcome = DROPPED) -> bytes:
    """Return the results of a batch of one."""
    code, encoded = outcome
    if code or len(encoded) > LARGEST_BYTES - FRAME_BYTES:
        return pack_outcomes([outcome], unfit)
    return b"\x91\x92\xa0" + encoded


def error_of(outcome: Outcome) -> RaftError:
    """Return the error that an outcome with a code stands for.

    Its facts are plain values, whatever types the application's own commands have.
    """
    code, encoded = outcome
    facts = PLAIN.decode_trusted(encoded)
    return from_wire(code, facts if isinstance(facts, dict) else {})


def as_received(error: RaftError) -> RaftError:
    """Return an application's error as a client gets it, in one of this library's classes."""
    return error_of(encoded_error(error))


class Answerable(Protocol):
    """A batch that somebody waits for."""

    answered: bool

    def close(self) -> Answered:
        """Count as answered, keep nothing more, and return what takes the answer."""


def nobody(_: list[Outcome] | RaftError) -> None:
    """Take the answer to what is answered already."""


def never() -> bool:
    """Tell that nothing is ever enough."""
    return False


@define(eq=False)
class Answers:
    """Answers that are found and not given yet."""

    due: deque[tuple[Answered, list[Outcome] | RaftError]] = Factory(deque)

    def put(self, batch: Answerable, result: list[Outcome] | RaftError) -> None:
        """Answer `batch` at the end of the turn, unless it is answered already."""
        if not batch.answered:
            self.due.append((batch.close(), result))

    def give(self, enough: Callable[[], bool] = never) -> None:
        """Tell everybody, or those before it is `enough`; the others by the next call.

        What one of them raises is logged and harms nobody else.
        """
        while self.due and not enough():
            answer, result = self.due.popleft()
            try:
                answer(result)
            except Exception:
                _log.failure("An answer could not be given: this is a bug")
