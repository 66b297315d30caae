"""Tells the threads that run only txraft's code from those that run the application's.

The application's threads may change its objects at any time, and `os.fork` could harm them; see
`raft.runtime.bare_fork`.
"""

from __future__ import annotations

import sys
import threading


class OwnThread(threading.Thread):
    """A thread that is given none of the application's work."""


def other_thread() -> str:
    """Return the name of a Python thread that is neither the caller nor an `OwnThread`, or ""."""
    known = {each.ident: each for each in threading.enumerate()}
    # This also has the threads that `threading` has not started, even while they have no frame.
    for ident in sys._current_exceptions().keys() - {threading.get_ident()}:
        if not isinstance(thread := known.get(ident), OwnThread):
            return (thread and thread.name) or "unnamed"
    return ""
