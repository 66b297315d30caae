"""Better texts for two refusals, which `apply` must word as old logs have them.

The leader appends the better one in the command's place, as for a missing function.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from raft.sqlite.tokens import called, tokens, verb_of

_SIGNS: Final = (b"t_rowid", b"T_ROWID", b"\xd6\xff", b"\xd7\xff", b"\xc7\x0c\xff")
"""The function's name, and the headers of MessagePack's timestamps."""

_RUN_AT_ONCE: Final = frozenset({"insert", "replace", "update", "delete", "select", "with"})
"""SQLite accepts a view or a trigger without looking at its functions."""

_LAST_ID: Final = (
    "last_insert_rowid() is not the same on every server; within one transaction, write "
    "(SELECT max(id) FROM the_table), and for the id in your program, add RETURNING to the INSERT"
)


def may_need_advice(payload: bytes) -> bool:
    """Return whether an encoded command is worth decoding for `advice_on`."""
    return any(map(payload.__contains__, _SIGNS))


def advice_on(command: Any) -> str:
    """Return the text for a command that `apply` is certain to refuse for these causes, or ""."""
    match command:
        case ["execute", *statement]:
            statements = [statement]
        case ["many", list(statements)]:
            pass
        case _:
            return ""
    for each in statements:
        match each:
            case [str(), given] if text := datetime_among(given):
                return text
            case [str(sql), *_] if "last_insert_rowid" in sql.lower():
                if verb_of(sql) in _RUN_AT_ONCE and "last_insert_rowid" in called([*tokens(sql)]):
                    return _LAST_ID
    return ""


def datetime_among(parameters: object) -> str:
    """Return the refusal of the first `datetime` among a statement's parameters, or ""."""
    if isinstance(parameters, list):
        parameters = dict(enumerate(parameters, 1))
    for name, value in parameters.items() if isinstance(parameters, dict) else ():
        if isinstance(value, datetime):
            return f'parameter {name!r:.100} is a datetime; pass value.isoformat(" ")'
    return ""
