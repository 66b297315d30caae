"""The limit on a statement that multiplies rows, as a join without its condition does.

Such a statement can fill the disk within the limit on steps. That would stop every node, and again
at each start. Pages and files differ between the nodes, so from version 6 on the SELECT of an
INSERT or a CREATE TABLE is first run by itself, and its rows are measured. A statement is refused
only if they are large and also outnumber the rows of the tables that it reads. So a copy of a table
of any size passes, and so does a join along foreign keys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from functools import lru_cache
from typing import Any, Final

from raft.errors import CommandError
from raft.sqlite.commands import Unclear
from raft.sqlite.files import KEPT_STATEMENTS, LONG_TEXT
from raft.sqlite.parameters import placeholders_in
from raft.sqlite.tables import Execute, quoted
from raft.sqlite.tokens import folded, outer_tokens, unquoted, verb_of

PRODUCT_BYTES: Final = 64 << 20
_VALUE_BYTES: Final = 9
"""What each value counts, besides the length of a text or a blob."""

_TABLES: Final = "SELECT name FROM main.sqlite_schema WHERE type = 'table'"

Source = tuple[str, str, str]
"""The WITH and FROM clauses of a query for a statement's rows; and its only table, or ""."""

Selected = tuple[Iterable[Any], set[str] | None]
"""A query's rows, and the tables that it reads. Those are None if it was prepared earlier, because
its record may then also name the tables of a view's old definition."""

Select = Callable[[str, bool], AbstractContextManager[Selected]]
"""Runs a query with the statement's parameters. With True, it prepares the query anew."""


def source_of(sql: str) -> Source | None:
    """Return the `Source` of the rows that `sql` would store.

    The result is None if it stores no rows of a SELECT, or if it has a LIMIT, which shows that
    their number is intended. The query has the same placeholders as the statement.
    """
    if "select" not in sql.lower() or verb_of(sql) not in ("insert", "replace", "with", "create"):
        return None
    return _short_source(sql) if len(sql) <= LONG_TEXT else _source(sql)


def _source(sql: str) -> Source | None:
    found = [*(each for each in outer_tokens(sql) if each[0] != ";"), ("", len(sql), len(sql))]
    words = [word for word, _, _ in found]
    if words[:2] == ["create", "table"] and "as" in words:
        verb, first = 0, words.index("as") + 1
    elif "into" in words and words[0] != "create":
        into = words.index("into")
        verb = into - (3 if words[max(0, into - 2)] == "or" else 1)
        first = next((at for at in range(into, len(words)) if words[at] in _BEGINNINGS), -1)
    else:
        return None
    if "from" not in words[first:] or "limit" in words[first:]:
        return None
    # The order does not change the size, and sorting would itself fill the disk.
    ends = (at for at in range(first, len(words)) if _ends_rows(*words[at : at + 2]))
    start, end = found[first][1], found[next(ends) - 1][2]
    unused = ", ".join(placeholders_in(sql[end:]))
    rest = f"FROM ({sql[start:end]}) WHERE 1 OR 0 IN ({unused})"
    return sql[: found[verb][1]], rest, _only_name(words, words.index("from", first))


def _only_name(words: list[str], at: int) -> str:
    """Return the name after the FROM at position `at`, if the statement reads no other rows."""
    is_simple = words.count("from") == 1 and "with" not in words
    is_last = words[at + 2 : at + 3] in ([""], ["where"], ["group"], ["order"], ["returning"])
    return folded(unquoted(words[at + 1])) if is_simple and is_last else ""


_BEGINNINGS: Final = ("select", "with", "values")
_short_source: Final = lru_cache(KEPT_STATEMENTS)(_source)


def _ends_rows(word: str, following: str = "") -> bool:
    return word in ("", "returning") or (word, following) in (("on", "conflict"), ("order", "by"))


def refuse_product(source: Source, select: Select, own: Execute, is_exact: bool) -> None:
    """Raise `CommandError` if the rows of `source` are large, and more than its tables have.

    Unless `is_exact` is true, it may use a cached query, and then raises `Unclear` for large rows.
    """
    common, rest, only_name = source
    # Unlike a view, one table cannot give more rows than it has.
    if only_name and any(folded(name) == only_name for (name,) in own(_TABLES)):
        return
    with select(f"{common} SELECT * {rest}", is_exact) as (rows, read):
        if not _are_large(rows):
            return
    if read is None:
        raise Unclear
    tables = [name for (name,) in own(_TABLES) if folded(name) in read]
    counts = (own(f"SELECT count(*) FROM main.{quoted(name)}") for name in tables)  # noqa: S608
    most = sum(count for found in counts for (count,) in found)
    with select(f"{common} SELECT 1 {rest} LIMIT 1 OFFSET {most}", True) as (rows, _):
        if not list(rows):
            return
    raise CommandError(
        "too-large",
        f"it would store more than {PRODUCT_BYTES >> 20} MiB, in more rows than the {most} of the "
        "tables that it reads; add the condition that a join lacks, or, if that is intended, end "
        "its SELECT with a LIMIT, such as LIMIT -1 for all rows",
    )


def _are_large(rows: Iterable[Any]) -> bool:
    """Return whether `rows` have more than `PRODUCT_BYTES`, as soon as that is known."""
    size_bytes = 0
    for row in rows:
        for value in row:
            size_bytes += _VALUE_BYTES + len(value) if type(value) is bytes else _VALUE_BYTES
        if size_bytes > PRODUCT_BYTES:
            return True
    return False
