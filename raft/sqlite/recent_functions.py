"""The refusal of a command whose function only some members have in their SQLite.

Such a command would fail on some nodes, and change the rows of the others. No node can see that
when it applies the entry, so the leader appends a refusal in the command's place.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from raft.sqlite.rules import FIRST_RELEASES
from raft.sqlite.tokens import called, tokens


def missing_function(statements: Iterable[str], engines: Mapping[str, str]) -> str:
    """Return why only some members could run the statements, or "".

    `engines` has the SQLite of each member whose version is known, such as "SQLite 3.40.1".
    """
    versions = {id: tuple(map(int, re.findall("[0-9]+", it))) for id, it in engines.items()}
    oldest = min(sorted(versions), key=versions.__getitem__)
    span = versions[oldest], max(versions.values())
    unportable = [name for name, first in FIRST_RELEASES.items() if span[0] < first <= span[1]]
    for sql in dict.fromkeys(statements) if unportable else ():
        # Most statements need no tokens.
        lower = sql.lower()
        if any(name in lower for name in unportable) and (
            used := called(list(tokens(sql))).intersection(unportable)
        ):
            first = ".".join(map(str, FIRST_RELEASES[min(used)]))
            return (
                f"{min(used)}() needs SQLite {first} on every member, but {oldest} has "
                f"{engines[oldest]}; upgrade that first"
            )
    return ""
