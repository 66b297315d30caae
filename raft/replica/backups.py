"""The content of a backup, which has the format of a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import msgspec
from zope.interface import Interface

from raft.replica.snapshot_format import Header, unwrap, wrap
from raft.replica.versions import SECTION as _VERSION_SECTION


class IBackupCheckingStateMachine(Interface):
    """A built-in machine whose snapshots are read by a library, which the members name `engine`."""

    def _checking(chunks: Iterator[bytes], doubtful: list[str]) -> Iterator[None]:
        """Try a snapshot in steps, and leave the state as it is.

        The parts that an older engine may be unable to read are added to `doubtful`.

        Raises:
            StateMachineFailed, OSError: this node could not restore it.
        """


def content_around(chunks: Iterable[bytes], version: int) -> Iterator[bytes]:
    """Return the content of a backup that has nothing but a machine's `chunks`, of `version`."""
    header = Header(0, 0, sections=[_VERSION_SECTION])
    return wrap(header, chunks, [[msgspec.msgpack.encode(version)]])


def machine_chunks(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Return the machine's part of a backup's content."""
    content = unwrap(chunks, known=None)
    for _ in content.header.sections:
        for _slice in content.section():
            pass
    return content.rest()
