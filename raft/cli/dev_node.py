"""The node's process under `raft dev`: twistd, with a terminal for the application's code."""

from __future__ import annotations

import logging
import sys
from typing import Any


def _restore_streams() -> None:
    """Undo twistd's redirection into the log, which would hold back a debugger's prompt."""
    sys.stdout, sys.stderr = sys.__stdout__, sys.__stderr__


def main() -> None:
    """Run twistd with this process's arguments."""
    from twisted.internet import reactor
    from twisted.scripts import twistd

    # A handler on the root logger would make the application's own `basicConfig` do nothing.
    logging.lastResort = handler = logging.StreamHandler()
    form = "%(asctime)s [%(name)s#%(levelname)s] %(message)s"
    handler.setFormatter(logging.Formatter(form, "%Y-%m-%dT%H:%M:%S%z"))
    logging.getLogger().setLevel(logging.INFO)
    untyped: Any = reactor
    untyped.callWhenRunning(_restore_streams)
    twistd.run()


if __name__ == "__main__":
    main()
