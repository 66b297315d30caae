"""The node's process under `raft dev`: twistd, with a terminal for the application's code."""

from __future__ import annotations

import os
import sys
from typing import Any

from raft.internal_interfaces import DEVELOPMENT


def _restore_streams() -> None:
    """Undo twistd's redirection into the log, which would hold back a debugger's prompt."""
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__


def main() -> None:
    """Run twistd with this process's arguments."""
    from twisted.internet import reactor
    from twisted.scripts import twistd

    os.environ[DEVELOPMENT] = "1"
    untyped: Any = reactor
    untyped.callWhenRunning(_restore_streams)
    twistd.run()


if __name__ == "__main__":
    main()
