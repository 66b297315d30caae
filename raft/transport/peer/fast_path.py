"""The fast path that parses a socket read of one steady-state message with a single regex.

It matches an `AppendEntries` as `wire.cut_append` encodes it, and a successful result, with the
keys in the order that this library writes. All other input goes to the general box parser, which
would produce the same messages.
"""

from __future__ import annotations

import re
from typing import Final

from raft.core.messages import AppendEntries, AppendEntriesResult, Entries
from raft.transport.boxes import pair

_LENGTHS: Final = b"|".join(rb"\x%02x[^\x00]{%d}+\x00" % (size, size) for size in range(1, 19))
"""A length byte, that number of characters, and the first byte of the next key's length."""


def _numbers(*keys: bytes, form: bytes = rb"[0-9]++") -> bytes:
    return b"".join(
        rb"\x00\x%02x%b\x00(?=%b).(%b)" % (len(key), key, _LENGTHS, form) for key in keys
    )


_match_append: Final = re.compile(
    re.escape(pair(b"_command", b"AppendEntries"))
    + _numbers(b"term", b"prev_log_index", b"prev_log_term", b"leader_commit", b"sequence")
    + rb"\x00\x07records..",
    re.DOTALL,
).match
_match_result: Final = re.compile(
    re.escape(pair(b"_command", b"AppendEntriesResult"))
    + _numbers(b"term")
    + re.escape(pair(b"success", b"True"))
    + _numbers(b"match_index", b"sequence", b"last_log_index")
    + b"(?:%b|)" % _numbers(b"promise_seconds", form=rb"[0-9]{1,4}+\.[0-9]++")
    + rb"\x00\x00",
    re.DOTALL,
).fullmatch


def lone_message(octets: bytes) -> tuple[AppendEntries | AppendEntriesResult, bytes] | None:
    """Parse `octets` if they are exactly one plain AppendEntries or successful result.

    Returns the message and its records, or None if the general parser is needed.
    """
    if found := _match_result(octets):
        term, match, sequence, last, promise = found.groups(b"0")
        result = AppendEntriesResult(
            int(term), True, int(match), int(sequence), int(last), 0, 0, float(promise)
        )
        return result, b""
    if found := _match_append(octets):
        at = found.end()
        if (
            len(octets) == at + (octets[at - 2] << 8 | octets[at - 1]) + 2
            and octets[-2:] == b"\0\0"
        ):
            term, prev_index, prev_term, commit, sequence = found.groups()
            index = int(prev_index)
            message = AppendEntries(
                int(term), index, int(prev_term), Entries(index + 1), int(commit), int(sequence)
            )
            return message, octets[at:-2]
    return None
