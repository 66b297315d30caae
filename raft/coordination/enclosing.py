"""The locks that `raft lock` holds around this process, until the process has ended."""

from __future__ import annotations

import json
import os
from typing import Final

VARIABLE: Final = "RAFT_LOCK_HOLDS"
"""Its value is a JSON object with the fencing token of each lock."""


def enclosing_holds() -> dict[str, int]:
    """Return the token of each such lock, by its name."""
    try:
        return dict(json.loads(os.environ.get(VARIABLE, "{}")))
    except (ValueError, TypeError):
        return {}
