"""Checksums of a state machine's whole state, to detect divergence that no result has shown.

These interfaces are private: only built-in state machines provide them.
"""

from __future__ import annotations

from typing import Final

from zope.interface import Attribute, Interface

from raft.formats.records import encode_sessions

MARKER: Final = encode_sessions([bytes(8) + b"checksum"])
"""The payload of a KEEP_ALIVE entry at which all nodes compute a checksum.

It names a session of entry 0, which cannot exist, so it keeps no session alive.
"""


class IChecksumView(Interface):
    """A state machine's state as of one entry, which later commands do not change.

    It stays valid if the state machine takes a snapshot, is restored or is closed.
    """

    def checksum() -> int:
        """Return an unsigned 64-bit checksum. It is called once, in another thread.

        Equal states have equal checksums, whether they came from the log, a snapshot or a backup,
        and whatever the version of Python, if the `engine` is the same. The replica's notes are
        left out. The call releases the GIL often, and its memory does not grow with the state.

        Raises:
            ChecksumAbandoned: the view was interrupted or closed, or was too costly to keep.
            Exception: the state cannot be read.
        """

    def interrupt() -> None:
        """Make `checksum` end promptly, even if it has not begun. Any thread may call this."""

    def close() -> None:
        """Release the view. Any thread may call this, also twice; it interrupts `checksum`."""


class IChecksummedStateMachine(Interface):
    """A state machine whose state can be compared between nodes."""

    engine = Attribute("The library that executes commands, with its version: 'SQLite 3.40.1'.")

    def checksum_view() -> IChecksumView | None:
        """Return a view of the state as of the last applied entry, or None if none is possible now.

        It is called in the reactor's thread between two batches, and is cheap. The caller must
        close the view.
        """


class ChecksumAbandoned(Exception):
    """The computation of a checksum was abandoned, which says nothing about the state."""
