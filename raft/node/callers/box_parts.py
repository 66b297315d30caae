"""A client's box in parts: what is refused by itself, and what is too much for one proposal.

Nearly every box is one part, and costs one look at its sizes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from raft.errors import RaftError
from raft.node.requests.answers import Answered, Outcome
from raft.node.requests.gathering import Gathering, outcome_of

PART_BYTES = 1 << 20
"""Commands of one part: followers get them in messages of this order, however uneven they are."""


def checked(
    payloads: list[bytes], check: Callable[[bytes], None]
) -> tuple[list[bytes], dict[int, Outcome]]:
    """Return the payloads that pass `check`, and the outcomes of the others by position."""
    try:
        for payload in payloads:
            check(payload)
    except RaftError:
        return _sorted_out(payloads, check)
    return payloads, {}


def _sorted_out(
    payloads: list[bytes], check: Callable[[bytes], None]
) -> tuple[list[bytes], dict[int, Outcome]]:
    refused: dict[int, Outcome] = {}
    for position, payload in enumerate(payloads):
        try:
            check(payload)
        except RaftError as error:
            refused[position] = outcome_of(error)
    return [each for at, each in enumerate(payloads) if at not in refused], refused


def parts_of(payloads: list[bytes]) -> Iterator[list[bytes]]:
    """Cut `payloads` into parts of at most `PART_BYTES`, at least one payload each."""
    if sum(map(len, payloads)) <= PART_BYTES:
        yield payloads
        return
    begin = size_bytes = 0
    for at, payload in enumerate(payloads):
        size_bytes += len(payload)
        if size_bytes > PART_BYTES and at > begin:
            yield payloads[begin:at]
            begin, size_bytes = at, len(payload)
    yield payloads[begin:]


def gathered(
    answer: Answered, refused: dict[int, Outcome], parts: list[list[bytes]]
) -> list[Answered]:
    """Return what takes the result of each part, so that `answer` gets one for all of them."""
    if len(parts) == 1 and not refused:
        return [answer]
    gathering = Gathering(answer, refused)
    return [gathering.part(len(part)) for part in parts]
