"""Remembers across restarts that the state is a copy, which came from another node's snapshot.

A copy repeats the digest of its source, so it is not independent evidence. If it were counted, a
wrong node and its copy could outvote the node that is right [RULES V3].
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.storage.directory.data_directory import DataDirectory


@define(eq=False)
class CopiedState:
    """Keeps the marker file `copied` on disk until a comparison has confirmed the copied state."""

    directory: DataDirectory
    in_thread: Callable[..., Deferred[object]]
    is_copied: Callable[[], bool]
    _is_stored: bool
    _is_writing: bool = False

    def update(self) -> None:
        """Create or remove the file `copied` to match `is_copied`, in a thread.

        If that fails, the next call tries again.
        """
        if not self._is_writing and (wanted := self.is_copied()) != self._is_stored:
            self._is_writing = True
            self.in_thread(self.directory.set_copied, wanted).addBoth(self._written, wanted)

    def _written(self, result: object, wanted: bool) -> None:
        self._is_writing = False
        if not isinstance(result, Failure):
            self._is_stored = wanted
