"""Other settings in the files that `raft init` writes."""

from __future__ import annotations

import re
from collections.abc import Mapping

from raft.config import TimingsTable
from raft.errors import BadConfiguration


def with_settings(text: str, settings: Mapping[str, object]) -> str:
    """Return a file of `raft init` in which the defaults named in `settings` are replaced.

    Raises:
        BadConfiguration: the file has no such line.
    """
    for key, value in settings.items():
        shown = str(value).lower() if isinstance(value, bool) else str(value)
        line = f'{key} = "{value}"' if isinstance(value, str) else f"{key} = {shown}"
        pattern = re.compile(rf"^(# )?{re.escape(key)} = .*$", re.MULTILINE)
        text, count = pattern.subn(lambda _, line=line: line, text)  # type: ignore[misc]
        if not count and key in TimingsTable.__annotations__:
            # A new file has no line for a timing whose default follows from another one.
            text, count = re.subn(r"(?m)^\[timings\]$", f"[timings]\n{line}", text)
        if count != 1:
            raise BadConfiguration(f"settings: {key!r} stands {count} times in a node's file")
    return text
