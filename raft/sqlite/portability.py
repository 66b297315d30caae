"""The definitions of a schema that an older version of SQLite may be unable to parse.

SQLite refuses to open a database with such a definition. It can read the schemas of all earlier
versions, but its grammar has grown in expressions, queries, numbers and table options.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from raft.sqlite.tables import Execute, quoted
from raft.sqlite.tokens import tokens

_DEFINITIONS: Final = "SELECT type, name, sql FROM main.sqlite_schema WHERE sql NOT NULL"
_NOT_PLAIN: Final = frozenset({"as", "check", "strict", "where"})
_EXPRESSION: Final = -2
"""Stands for the number of a column in `PRAGMA index_xinfo`."""


def unportable_definitions(backup: Execute, present: Execute) -> Iterator[str]:
    """Yield "<kind> <name>" for each definition in `backup` that an older SQLite may not parse.

    Definitions that the current database, `present`, also has are skipped. Both arguments run
    statements.
    """
    known = {sql for _, _, sql in present(_DEFINITIONS)}
    for kind, name, sql in list(backup(_DEFINITIONS)):
        if sql not in known and not _is_plain(backup, kind, name, sql):
            yield f"{kind} {name}"


def _is_plain(execute: Execute, kind: str, name: str, sql: str) -> bool:
    """Return whether this is a table or an index without any expression or option."""
    if kind not in ("table", "index"):
        return False
    for word, following in pairwise([*tokens(sql), ""]):
        is_separated_number = word[0].isdigit() and "_" in word
        if word in _NOT_PLAIN or (word, following) == ("default", "(") or is_separated_number:
            return False
    return all(each[1] != _EXPRESSION for each in execute(f"PRAGMA index_xinfo({quoted(name)})"))
