"""Runs: consecutive commands of one batch, for which the bookkeeping is done only once.

The records of a run share their term, time and kind. Session commands also share their session and
low mark, and have consecutive sequence numbers. A run ends before a long command, and before a
record that is truncated or has an unexpected index. Where a run ends has no effect on the state.
"""

from __future__ import annotations

import struct
from typing import Final

from raft.codec import WIDE_BYTES
from raft.formats.records import HEADER_BYTES, SESSION_HEADER_BYTES

SESSION_COMMAND_AT: Final = HEADER_BYTES + SESSION_HEADER_BYTES
"""The offset of a session's command in its record."""

Records = bytes | memoryview

# Unpacks length and index, then term, time and kind as one value for a cheap comparison.
_unpack = struct.Struct("<4xIQ17s").unpack_from
# The same, with the session id in that value, followed by the sequence number and the low mark.
_unpack_in_session = struct.Struct("<4xIQ33sQ8s").unpack_from


def run_at(records: Records, offset: int, stop: int) -> list[Records]:
    """Return the commands of the run that begins at `offset`, up to but excluding index `stop`."""
    length, first, shared = _unpack(records, offset)
    start, offset = offset + HEADER_BYTES, offset + HEADER_BYTES + length
    commands = [records[start:offset]]
    try:
        for expected in range(first + 1, stop):
            length, index, head = _unpack(records, offset)
            if head != shared or index != expected or length > WIDE_BYTES:
                break
            start = offset + HEADER_BYTES
            offset = start + length
            commands.append(records[start:offset])
    except struct.error:
        # There is no further header.
        pass
    return commands if offset <= len(records) else commands[:-1]


def session_run_at(records: Records, offset: int, stop: int) -> list[Records]:
    """Return the commands of consecutive session records from `offset` on, below index `stop`.

    The run ends at the first record with another session, term, time or low mark, at a gap in the
    sequence numbers, or at a very large command.
    """
    length, first, shared, first_sequence, shared_mark = _unpack_in_session(records, offset)
    start, offset = offset + SESSION_COMMAND_AT, offset + HEADER_BYTES + length
    commands, ahead = [records[start:offset]], first - first_sequence
    try:
        for expected in range(first + 1, stop):
            length, index, head, sequence, low_mark = _unpack_in_session(records, offset)
            if (
                head != shared
                or low_mark != shared_mark
                or index != expected
                or index - sequence != ahead
                or not SESSION_HEADER_BYTES <= length <= WIDE_BYTES
            ):
                break
            start = offset + SESSION_COMMAND_AT
            offset += HEADER_BYTES + length
            commands.append(records[start:offset])
    except struct.error:
        # There is no further header.
        pass
    return commands if offset <= len(records) else commands[:-1]
