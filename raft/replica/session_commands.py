"""Remembers which command each of a session's cached results belongs to [RULES S10].

A program that resumes a session may give a number to another command than before its restart. That
command must not be answered with the result of the old one, as if it had been applied.

This is not replicated state. A snapshot may lack it for some or all of its results, and it
decides only what a caller is told.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Final

import msgspec
from zlib_ng.zlib_ng import crc32

from raft.errors import StaleSequence
from raft.replica.error_facts import encoded_error

SHORT_BYTES: Final = 512
"""A run whose records have this size on average is kept as it is, which is cheaper than hashing.

Most runs are dropped a moment later, when their client has the results.
"""

_MOST_STORED_BYTES: Final = 16 * 1024
"""A refusal must fit into one value of AMP."""

Known = Sequence[bytes | memoryview | int]
"""Commands, or their checksums."""

Run = tuple[int, Known]
"""The first of consecutive sequence numbers, and their commands."""

Checksums = list[int | None]
"""The checksum for each result in the order of their numbers, or nothing if none is known."""

_first: Final = itemgetter(0)
_decode: Final = msgspec.msgpack.Decoder().decode
_encode_sorted: Final = msgspec.msgpack.Encoder(order="sorted").encode


def checksum(command: bytes | memoryview) -> int:
    """Return the CRC-32 of a command, in which a short one has the keys of its dicts sorted.

    A journal in JSON often changes their order. Sorting those of a long command would slow it down.
    """
    if len(command) <= SHORT_BYTES:
        # A codec need not write MessagePack, and only keys that are strings can be sorted.
        with suppress(msgspec.MsgspecError, TypeError, ValueError, OverflowError, RecursionError):
            return crc32(_encode_sorted(_decode(command)))
    return crc32(command)


def checksums(commands: Known) -> list[int]:
    """Return the checksum of each item of a run."""
    return [each if isinstance(each, int) else checksum(each) for each in commands]


def is_other(runs: list[Run], sequence: int, command: bytes | memoryview) -> bool:
    """Return whether `sequence` is known to belong to another command. `runs` are sorted."""
    if not (position := bisect_right(runs, sequence, key=_first)):
        return False
    first, known = runs[position - 1]
    own = known[sequence - first : sequence - first + 1]
    return bool(own) and checksums(own) != [checksum(command)]


def other_command(stored: tuple[str, bytes]) -> tuple[str, bytes]:
    """Return the refusal of a command whose number has the outcome `stored` of another."""
    error = StaleSequence(
        "another command has had this number. If this one repeats that command, its bytes differ, "
        "and the original has run. Otherwise write it again, with a client of its own"
    )
    if len(stored[1]) <= _MOST_STORED_BYTES:
        error._stored = f"{stored[0]}:{stored[1].hex()}"
    return encoded_error(error)


def stored_in(error: StaleSequence) -> tuple[str, bytes] | None:
    """Return the outcome that `other_command` has put into `error`, if it has."""
    code, _, content = error._stored.rpartition(":")
    return (code, bytes.fromhex(content)) if error._stored else None


def checksums_of(runs: list[Run], numbers: Iterable[int]) -> Checksums:
    """Return the stored form of `runs` for the results with these `numbers`."""
    found: dict[int, int] = {}
    for position, (first, known) in enumerate(runs):
        if not isinstance(known[0], int):
            # The run keeps the checksums, so that nothing is hashed twice.
            runs[position] = first, checksums(known)
        found.update(enumerate(runs[position][1], first))  # type: ignore[arg-type]
    return list(map(found.get, sorted(numbers))) if found else []


def runs_of(stored: Checksums, numbers: Iterable[int]) -> list[Run]:
    """Return the runs for which `checksums_of` has returned `stored`."""
    pairs = zip(sorted(numbers), stored, strict=False)
    return [(number, [each]) for number, each in pairs if each is not None]
