"""The content of a backup, which has the format of a snapshot."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec
from zope.interface import Interface

from raft.replica.snapshot_format import Header, unwrap, wrap
from raft.replica.versions import SECTION as _VERSION_SECTION


class IBackupCheckingStateMachine(Interface):
    """A built-in state machine whose snapshots are read by a library, its `engine` (SQLite)."""

    def _checking(
        chunks: Iterator[bytes], doubtful: list[str]
    ) -> Iterator[Callable[[], None] | None]:
        """Check in steps that a snapshot could be restored, without changing the state.

        The parts that an older engine may be unable to read are added to `doubtful`. A step that
        takes long is yielded as a function, which the caller runs in another thread.

        Raises:
            StateMachineFailed, OSError: this node could not restore it.
            BadBackup: a yielded function has found damage.
        """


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
