"""The check of a schema from elsewhere, by a node's own SQLite, before a database is loaded.

A database whose schema this SQLite cannot read would stop every node that takes it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing

from raft.errors import CommandError
from raft.interfaces import Value
from raft.machines.sqlite.commands import Inspected, refuse_deferral
from raft.machines.sqlite.functions import (
    CURRENT_FUNCTIONS,
    Functions,
    LogAnswers,
    function_refusal,
    zone_refusal,
)
from raft.machines.sqlite.statements import Room, run
from raft.machines.sqlite.tokens import called, tokens


def check_schema(statements: list[Value], is_late: Callable[[], bool]) -> Value:
    """Run CREATE statements in an empty database in memory, under the rules of commands.

    Returns `{"errors": [[position, text]], "warnings": [[position, text], ...]}`. It stops at the
    first error. A warning is about a default or a trigger that will fail when it is used.
    """
    errors: list[Value] = []
    warnings: list[Value] = []
    with (
        closing(sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)) as empty,
        closing(Functions(empty, LogAnswers(), lambda: 3)) as functions,
    ):
        for at, sql in enumerate(statements):
            if is_late():
                raise CommandError("too-long", "the check did not end within its timeout")
            words = list(tokens(sql)) if isinstance(sql, str) else []
            if not isinstance(sql, str) or words[:1] != ["create"]:
                raise CommandError("bad-command", "a schema is a list of CREATE statements")
            try:
                _create(empty, Inspected(sql, functions.failing))
            except CommandError as error:
                errors.append([at, error.detail])
                break
            warnings += ([at, text] for text in _warnings(words, functions.failing))
    return {"errors": errors, "warnings": warnings}


def _create(database: sqlite3.Connection, statement: Inspected) -> None:
    def authorize(action: int, first: str | None, second: str | None, *_: object) -> int:
        # CREATE TABLE AS SELECT could fill the memory, and stands in no schema.
        is_select = action == sqlite3.SQLITE_SELECT
        return sqlite3.SQLITE_DENY if is_select else statement.judge(action, first, second)

    refuse_deferral(statement.text)
    database.set_authorizer(authorize)
    try:
        run(database, statement.text, [], Room())
    except CommandError as error:
        raise CommandError("sql", statement.denial or error.detail) from error


def _warnings(words: list[str], failing: frozenset[str]) -> Iterator[str]:
    # Views are for queries, which may use all functions.
    if words[1:2] != ["view"]:
        yield from map(function_refusal, sorted(called(words) & failing - CURRENT_FUNCTIONS.keys()))
        yield from (zone_refusal(each) for each in ("localtime", "utc") if f"'{each}'" in words)
