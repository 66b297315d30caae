"""The refusal of a naive `datetime` or a set as parameters of the SQLite machine's statements.

A `datetime` is encoded with a "T" before the time, where SQLite and `sqlite3` have a space. The
two sort differently, so a comparison would select the wrong rows. A node gets only the string, so
the caller has to check. One with a time zone is no string, and the node refuses it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

import msgspec

from raft.errors import BadCommand

SQL_COMMANDS: Final = frozenset({"execute", "many", "query"})

# Another state machine may have commands of the same names.
_SQL: Final = re.compile(
    r"[\s;]*(?:--|/\*|"
    r"(?:create\s+table|delete|explain|insert|replace|select|update|values|with)\b.)",
    re.I | re.S,
)


def refuse_naive_dates(command: Any) -> None:
    """Raise `BadCommand` for such a parameter in a list that begins with one of `SQL_COMMANDS`."""
    match command:
        case ["many", [*statements]]:
            pass
        case ["execute" | "query", *statement]:
            statements = [statement]
        case _:
            return
    for each in statements:
        match each:
            case [str(sql), given]:
                count = len(given) if isinstance(given, (set, frozenset)) and _SQL.match(sql) else 0
                if count > 1 and not re.search(rf"(?i)\bin\s*\((\s*\?\s*,?){{{count}}}\)", sql):
                    raise BadCommand("a set has no order; pass the parameters for SQL as a list")
                for value in given if isinstance(given, (list, tuple)) else _values(given):
                    if type(value) is datetime and value.tzinfo is None and _SQL.match(sql):
                        raise BadCommand(
                            'a datetime is no parameter for SQL; pass value.isoformat(" "), which '
                            "is the format of SQLite and sqlite3, or value.isoformat() if the "
                            'column has a "T" before its times'
                        )


def _values(given: Any) -> Iterable[object]:
    """Return the values of a dict, a set or a record, which a node gets as a dict or a list."""
    if not isinstance(given, dict):
        # The encoder reports what cannot be encoded.
        with suppress(TypeError, ValueError, RecursionError):
            given = msgspec.to_builtins(given, builtin_types=[datetime], enc_hook=lambda _: None)
    if isinstance(given, dict):
        return given.values()
    return given if isinstance(given, (list, tuple)) else ()
