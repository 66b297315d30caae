"""Segments that are written by hand."""

from __future__ import annotations

from raft.core.outputs import HardState
from raft.storage.wal import frames, segments
from raft.storage.wal.marks import (
    encode_hard_state,
    encode_segment,
)

SEGMENT_BYTES = 4096

BLOCK = segments.HEADER_BLOCK_BYTES

VOTE = encode_hard_state(HardState(3, "a"))


def opening(index=1, term=0, hard_state=VOTE):
    """Return the records that begin a segment."""
    return encode_segment(index, term) + hard_state


def chained(bodies, number=1, sequence=0, previous=0):
    """Return frames of segment `number` around the bodies, with the last one's place in the chain.

    The first one follows the frame `sequence` of checksum `previous`.
    """
    made = []
    for body in bodies:
        sequence += 1
        header, previous = frames.encode_header(number, sequence, previous, [body])
        made.append(header + body)
    return made, sequence, previous


def segment_of(number, made, size_bytes=SEGMENT_BYTES):
    """Return a segment file with these frames behind its header; its id is its number."""
    header = segments.encode_header(number, number, 0, size_bytes)
    return (header.ljust(BLOCK, b"\0") + b"".join(made)).ljust(size_bytes, b"\0")
