"""The check of a schema from elsewhere, by a node's own SQLite, before a database is loaded.

A database whose schema this SQLite cannot read would stop every node that takes it.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing

from attrs import Factory, define

from raft.errors import CommandError
from raft.interfaces import Value
from raft.sqlite.callbacks import Callbacks
from raft.sqlite.commands import Inspected, refuse_deferral, refuse_reserved
from raft.sqlite.functions import (
    CURRENT_FUNCTIONS,
    Functions,
    LogAnswers,
    function_refusal,
    zone_refusal,
)
from raft.sqlite.rules import DATE_FUNCTIONS
from raft.sqlite.statements import ResultBudget, run_portably
from raft.sqlite.tokens import tokens, unquoted


def check_schema(statements: list[Value], version: int, is_late: Callable[[], bool]) -> Value:
    """Run CREATE statements in an empty database in memory, under the rules of commands.

    Returns `{"errors": [[position, text]], "warnings": [[position, text], ...]}`. It stops at the
    first error. A warning is about a default or a trigger that will fail when it is used.
    """
    version = max(version, 4)
    errors: list[Value] = []
    warnings: list[Value] = []
    with (
        closing(sqlite3.connect(":memory:", isolation_level=None, cached_statements=0)) as empty,
        closing(Functions(empty, LogAnswers(), lambda: version, Callbacks())) as functions,
    ):
        for at, sql in enumerate(statements):
            if is_late():
                raise CommandError("too-long", "the check did not end within its timeout")
            words = list(tokens(sql)) if isinstance(sql, str) else []
            if not isinstance(sql, str) or words[:1] != ["create"]:
                raise CommandError("bad-command", "a schema is a list of CREATE statements")
            try:
                _create(empty, Inspected(sql, functions.failing, version))
            except CommandError as error:
                errors.append([at, error.detail])
                break
            warnings += ([at, text] for text in later_refusals(words, functions.failing, version))
    return {"errors": errors, "warnings": warnings}


def _create(database: sqlite3.Connection, statement: Inspected) -> None:
    def authorize(action: int, first: str | None, second: str | None, *more: str | None) -> int:
        # CREATE TABLE AS SELECT could exhaust memory, and never appears in a stored schema.
        is_select = action == sqlite3.SQLITE_SELECT
        return (
            sqlite3.SQLITE_DENY
            if is_select
            else statement.authorize(action, first, second, more[0])
        )

    refuse_deferral(statement.text)
    refuse_reserved(statement.text)
    database.set_authorizer(authorize)
    try:
        run_portably(database, statement.text, [], ResultBudget())
    except CommandError as error:
        raise CommandError("sql", statement.denial or error.detail) from error


@define
class _Parenthesis:
    """A pair of parentheses: the two words before it, its items, and the two words after it."""

    before: list[str]
    is_expression: bool
    items: list[list[str]] = Factory(lambda: [[]])
    after: list[str] = Factory(list)

    @property
    def function(self) -> str:
        """The name of the function that these parentheses call, or "" if they are not a call."""
        is_common_table = self.after in (["as", "("], ["as", "not"], ["as", "materialized"])
        is_call = self.is_expression and self.before[0] != "into" and not is_common_table
        return unquoted(self.before[1]) if is_call else ""


def _parentheses(words: list[str]) -> Iterator[_Parenthesis]:
    """Yield each pair of parentheses in the tokens of a CREATE TABLE or CREATE TRIGGER.

    The items of a pair leave out the tokens inside nested pairs.
    """
    opened = [_Parenthesis([], is_expression=words[1] == "trigger")]
    for at, word in enumerate(words):
        outer = opened[-1]
        if word == "(":
            is_inside = outer.is_expression or outer.before[1:] in (["default"], ["check"])
            opened.append(_Parenthesis(words[at - 2 : at], is_inside))
        elif word == ")" and len(opened) > 1:
            outer.after = words[at + 1 : at + 3]
            yield opened.pop()
        elif word == ",":
            outer.items.append([])
        else:
            outer.items[-1].append(word)


def later_refusals(words: list[str], failing: frozenset[str], version: int) -> list[str]:
    """Return why writes will fail that use what a CREATE with the tokens `words` defines."""
    # Views are for queries, which may use all functions. An index that fails cannot be created.
    if words[1] not in ("table", "trigger"):
        return []
    found = set()
    for each in _parentheses(words):
        if each.function in failing and each.function not in CURRENT_FUNCTIONS:
            found.add(function_refusal(each.function, version))
        elif each.function in DATE_FUNCTIONS:
            modifiers = each.items[2 if each.function == "strftime" else 1 :]
            texts = {word for modifier in modifiers for word in modifier if word[0] in "'\""}
            found.update(map(zone_refusal, set(map(unquoted, texts)) & {"localtime", "utc"}))
    return sorted(found)
