"""Checksums of a machine's whole state, by which nodes compare what no result has shown.

These interfaces are private: only built-in machines provide them.
"""

from __future__ import annotations

from typing import Final

from zope.interface import Attribute, Interface

from raft.formats.records import encode_sessions

MARKER: Final = encode_sessions([bytes(8) + b"checksum"])
"""The payload of a KEEP_ALIVE entry at which all nodes compute a checksum.

It names a session of entry 0, which cannot exist, so that older releases apply it without effect.
"""


class IChecksumView(Interface):
    """The state of a machine as of one entry, kept unchanged while commands go on.

    It stays valid if the machine takes a snapshot, is restored or is closed.
    """

    def checksum() -> int:
        """Return an unsigned checksum of 64 bits. It is called once, in another thread.

        Equal states have equal checksums, whether they came from the log, a snapshot or a backup,
        and whatever the version of Python, if the `engine` is the same. The replica's notes are
        left out. The call releases the GIL often, and its memory does not grow with the state.

        Raises:
            ChecksumAbandoned: it was interrupted or closed, or keeping the view cost too much.
            Exception: the state cannot be read.
        """

    def interrupt() -> None:
        """Make `checksum` end promptly, even if it has not begun. Any thread may call this."""

    def close() -> None:
        """Release the view. Any thread may call this, also twice; it interrupts `checksum`."""


class IChecksummedStateMachine(Interface):
    """A machine whose state can be compared between nodes."""

    engine = Attribute("The library that executes commands, with its version: 'SQLite 3.40.1'.")

    def checksum_view() -> IChecksumView | None:
        """Return a view of the state as of the last applied entry, or None if it cannot now.

        It is called in the reactor's thread between two batches, and is cheap. The caller must
        close the view.
        """


class ChecksumAbandoned(Exception):
    """A checksum was given up; this says nothing about the state."""
