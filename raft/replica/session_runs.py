"""Runs of a session's commands: the entries of one batch, whose bookkeeping is done at once.

The records of a run have one term, time, session and low mark, and consecutive numbers. Where a run
ends has no effect on the state.
"""

from __future__ import annotations

import struct
from typing import Final

from raft.codec import WIDE_BYTES
from raft.formats.records import HEADER_BYTES, SESSION_HEADER_BYTES

COMMAND_AT: Final = HEADER_BYTES + SESSION_HEADER_BYTES
"""The offset of the command in its record."""

# Length, index, then term, time, kind and session as one value, then number and low mark.
_unpack = struct.Struct("<4xIQ33sQ8s").unpack_from


def run_at(records: bytes | memoryview, offset: int, stop: int) -> list[bytes | memoryview]:
    """Return the commands of the run that begins with the whole record at `offset`.

    It ends before entry `stop`, a long command, or a record that is cut or out of place.
    """
    length, first, shared, first_sequence, shared_mark = _unpack(records, offset)
    start, offset = offset + COMMAND_AT, offset + HEADER_BYTES + length
    commands, end, ahead = [records[start:offset]], len(records), first - first_sequence
    for expected in range(first + 1, stop):
        start = offset + COMMAND_AT
        if start > end:
            break
        length, index, head, sequence, low_mark = _unpack(records, offset)
        offset += HEADER_BYTES + length
        if (
            head != shared
            or low_mark != shared_mark
            or index != expected
            or index - sequence != ahead
            or length > WIDE_BYTES
            or offset > end
            or offset < start
        ):
            break
        commands.append(records[start:offset])
    return commands
