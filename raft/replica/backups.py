"""The content of a backup, which has the format of a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec

from raft.replica.snapshot_format import Header, unwrap, wrap
from raft.replica.versions import SECTION as _VERSION_SECTION


def content_around(chunks: Iterable[bytes], version: int) -> Iterator[bytes]:
    """Return backup content that holds only a state machine's `chunks` and its `version`."""
    header = Header(0, 0, sections=[_VERSION_SECTION])
    return wrap(header, chunks, [[msgspec.msgpack.encode(version)]])


def machine_chunks(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Return the state machine's part of a backup's content."""
    content = unwrap(chunks, known=None)
    for _ in content.header.sections:
        for _slice in content.section():
            pass
    return content.rest()
