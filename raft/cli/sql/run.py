"""raft sql run: execute SQL statements, and print the result as a table or as JSON."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cache, partial
from itertools import pairwise
from typing import Any, Final

import click

from raft.cli.cluster_options import Cluster, cluster_options, is_typed
from raft.cli.json_output import to_json
from raft.cli.kv import Context
from raft.cli.sql.comparisons import NUMBER, ORDERINGS, Use, uses_of
from raft.cli.sql.scripts import line_end_of, statements
from raft.cli.tables import say
from raft.cli.write_read import text_of
from raft.errors import CommandError
from raft.interfaces import CONSISTENCIES
from raft.machines.sqlite.migrations import SETTINGS
from raft.machines.sqlite.rules import STORED_PRAGMAS, VARYING_FUNCTIONS
from raft.machines.sqlite.schema_check import later_refusals
from raft.machines.sqlite.tokens import tokens, unquoted, verb_of
from raft.machines.sqlite.versions import NEWEST

WIDEST: Final = 60
"""The maximum column width. A longer value is printed in full, but does not widen its column."""

_READING: Final = frozenset({"select", "values", "explain"})
_WRITING: Final = frozenset({"insert", "replace", "update", "delete"})
_COLUMNS: Final = """SELECT c.name, iif(t.type = 'view' AND c.type = '', 'ANY', c.type)
FROM sqlite_master AS t, pragma_table_xinfo(t.name) AS c WHERE t.type IN ('table', 'view')
AND instr(?, ' ' || lower(t.name) || ' ')"""
_CASTS: Final = "write CAST(? AS NUMERIC) or CAST(? AS TEXT), or use --json"
_GIVE_NUMBER: Final = "give a number, or use --json"
_UNTYPED: Final = ("untyped column", "unknown")
_REMEDIES: Final = {
    "too-large": "`raft sql dump` gets all rows",
    "too-long": "--timeout gives a query more time",
}


@click.command()
@click.argument("statement")
@click.argument("values", nargs=-1)
@click.option(
    "--consistency",
    type=click.Choice(CONSISTENCIES),
    help="The read consistency level of a query; linearizable by default.",
)
@click.option(
    "--max-age",
    type=float,
    metavar="SECONDS",
    help="The maximum staleness in seconds, for --consistency bounded.",
)
@click.option("--json-output", is_flag=True, help="Print JSON, but take VALUES as without --json.")
@cluster_options
def run(
    cluster: Cluster,
    as_json: bool,
    statement: str,
    values: tuple[str, ...],
    consistency: str | None,
    max_age: float | None,
    json_output: bool,
) -> int:
    """Run STATEMENT, and print its rows as a table.

    VALUES are bound to its ? placeholders; they are JSON with --json. Otherwise they are strings,
    but numbers in a comparison with a number. If their type is in doubt, a write may be refused.
    Several statements run as one transaction. If STATEMENT is -, it is read from standard input.
    """
    if statement in ("load", "dump"):
        raise click.UsageError(f"put the options after {statement}: raft sql {statement} ...")
    as_json = is_typed("as_json") if json_output else as_json
    context = Context(cluster, as_json)
    found, json_output = _statements_of(statement), json_output or as_json
    if not found and not values:
        click.echo("[]" if json_output else "The script has no statement.", err=not json_output)
        return 0
    if values and len(found) != 1:
        raise click.UsageError(f"VALUES need a single statement, but STATEMENT has {len(found)}")
    parameters = [context.value(each, "VALUES") for each in values]
    with context.connect() as client, _plain_refusals():
        read = partial(client.read, consistency=consistency or "", max_age=max_age)
        if values and not as_json:
            parameters = with_numbers(found[0], values, cache(partial(_columns, read, found[0])))
        if len(found) > 1:
            answer: Any = client.write(["many", [[each] for each in _without_transaction(found)]])
        elif is_query(found[0]):
            answer = read(["query", found[0], parameters])
        else:
            answer = client.write(["execute", found[0], parameters])
    results: list[Any] = answer if isinstance(answer, list) else [answer]
    if not all(isinstance(each, dict) and "rows" in each for each in results):
        raise not_sqlite()
    for words in (list(tokens(each)) for each in found if verb_of(each) == "create"):
        for text in later_refusals(words, VARYING_FUNCTIONS, NEWEST):
            click.echo(f"Warning: writes that use this {words[1]} may fail: {text}", err=True)
    if json_output:
        click.echo(to_json(answer))
    else:
        _print(results)
    return 0


def with_numbers(
    sql: str, values: Sequence[str], columns: Callable[[], list[list[str]]]
) -> list[Any]:
    """Return `values`, as numbers where `sql` compares them with one; report any in doubt."""
    uses = uses_of(sql, columns)
    return [_bound(at, text, uses[f"?{at}"], is_query(sql)) for at, text in enumerate(values, 1)]


def _bound(position: int, text: str, uses: list[Use], only_reads: bool) -> Any:
    """Return one value. A doubt refuses only a write, and only if it may reach too many rows."""
    said, kinds = f"value {position} is {text[:60]!r}", {kind for _, kind in uses}
    if (number := _number(text)) is None:
        ordered = {kind for sign, kind in uses if sign in ORDERINGS}
        # A word or a date may be meant for text of an undeclared type, but "" or "1,000" hardly is.
        is_doubtful = "unknown" in ordered or "text" not in ordered
        is_slip = is_doubtful and re.fullmatch(r"[-+]?[\d\s,._]*", text)
        is_wrong = ordered <= {"number", "numeric column"}
        # A statement may expect the value, as in `?1 = '' OR id > ?1`.
        is_expected = not {("=", "text"), ("nullif", "text")}.isdisjoint(uses)
        if ordered and (is_wrong or is_slip) and not is_expected:
            _report(f"{said}, more than any number; {_GIVE_NUMBER}", is_wrong or not only_reads)
        if any(sign == "into" for sign, _ in uses):
            _report(f"{said}, and is stored as text in a numeric column")
        return text
    # Text that `raft sql` has stored in a column without a type must be found again with `=`.
    signs = {sign for sign, kind in uses if kind in _UNTYPED or sign == "stored"}
    is_number = "number" in kinds and kinds.isdisjoint(("text", "unknown"))
    if signs - {"=", "==", "stored"} or ("number" in kinds and not is_number):
        doubt = "the statement does not show whether that is a number or text"
        _report(f"{said}, and {doubt}; {_CASTS}", not only_reads)
        return text
    if signs and not is_number:
        _report(f"{said}, which stays text and may equal no number; {_CASTS}")
    return number if is_number else text


def _report(text: str, refuses: bool = False) -> None:
    if refuses:
        raise click.UsageError(text)
    click.echo(f"Warning: {text}", err=True)


def _number(text: str) -> int | float | None:
    """Convert `text` as a numeric column would, or return None if it is no finite number."""
    if not re.fullmatch(rf"\s*[-+]?{NUMBER}\s*", text, re.ASCII):
        return None
    with suppress(ValueError):
        if -(1 << 63) <= (whole := int(text)) < 1 << 63:
            return whole
    return number if math.isfinite(number := float(text)) else None


def _columns(read: Callable[[Any], Any], sql: str) -> list[list[str]]:
    """Return the name and declared type of each column of the tables in `sql`."""
    answer = read(["query", _COLUMNS, [f" {' '.join(set(map(unquoted, tokens(sql))))} "]])
    if not (isinstance(answer, dict) and "rows" in answer):
        raise not_sqlite()
    return list(answer["rows"])


def _statements_of(argument: str) -> list[str]:
    """Return the statements of STATEMENT. Only a script may have none."""
    text = text_of(argument)
    if argument == "-":
        text = text.replace(line_end_of(text), "\n")
    found = [each.sql for each in statements(iter([text]))]
    if not found and argument != "-":
        raise click.UsageError("STATEMENT is empty")
    return found


def is_query(sql: str) -> bool:
    """Return whether a statement only reads; one that starts with WITH may read or write."""
    if verb_of(sql) == "pragma":
        pairs = pairwise(tokens(sql))
        names = {unquoted(name) for name, sign in pairs if sign in ("=", "(")}
        return names.isdisjoint({*SETTINGS, *STORED_PRAGMAS})
    depth, before = 0, ""
    for word in tokens(sql):
        # A common table expression may be named "replace", so a word is the verb only at the start
        # or after a closing parenthesis.
        if not depth and before in ("", ")") and word in _READING | _WRITING:
            return word in _READING
        if not before and word != "with":
            return False
        depth, before = depth + (word == "(") - (word == ")"), word
    return False


def _without_transaction(found: list[str]) -> list[str]:
    """Remove a BEGIN and COMMIT that enclose all statements other than PRAGMAs."""
    inner = [at for at, sql in enumerate(found) if verb_of(sql) != "pragma"] or [0]
    first, last = inner[0], inner[-1]
    if verb_of(found[first]) == "begin" and verb_of(found[last]) in ("commit", "end"):
        return [sql for at, sql in enumerate(found) if at not in (first, last)]
    return found


def not_sqlite() -> click.ClickException:
    """Return the error for a cluster whose state machine is not SQLite."""
    return click.ClickException(
        'this cluster has no SQLite database; that needs a new cluster with machine = "sqlite" in '
        "[node], because a cluster that has data cannot change its state machine"
    )


@contextmanager
def _plain_refusals() -> Iterator[None]:
    try:
        yield
    except CommandError as error:
        if error.reason == "bad-command" and "statement" not in error.detail:
            is_ours = error.detail.startswith("parameters")
            raise (click.UsageError(error.detail) if is_ours else not_sqlite()) from error
        has_own = "a command may" in error.detail or "too many steps" in error.detail
        remedy = "" if has_own else _REMEDIES.get(error.reason)
        text = error.detail.replace('one "many"', "one script, with no ROLLBACK or lone BEGIN")
        text = text or error.reason
        raise click.ClickException(f"{text}; {remedy}" if remedy else text) from error


def _print(results: list[Any]) -> None:
    for result in results:
        _print_rows(result.get("columns", []), result["rows"])
    if changes := sum(map(_changed_rows, results)):
        click.echo(f"{changes} {'row' if changes == 1 else 'rows'} changed.", err=True)


def _changed_rows(result: dict[str, Any]) -> int:
    """Return a statement's own count if the cluster gives one, or else that with its triggers."""
    own = result.get("rowcount", -1)
    return int(own if own >= 0 else result.get("changes", 0))


def _print_rows(heads: Sequence[str], rows: list[list[Any]]) -> None:
    lines = [[_cell(value) for value in row] for row in ([heads, *rows] if heads else rows)]
    widths = [min(WIDEST, max(map(len, column))) for column in zip(*lines, strict=True)]
    is_number = [
        bool(rows) and not any(isinstance(row[at], str | bytes) for row in rows)
        for at in range(len(widths))
    ]
    for number, line in enumerate(lines):
        cells = [
            cell.rjust(width) if right else cell.ljust(width)
            for cell, width, right in zip(line, widths, is_number, strict=True)
        ]
        say("  ".join(cells).rstrip(), bold=(bool(heads) and not number) or None)


def _cell(value: object) -> str:
    """Format a value on one line, with control characters escaped."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    text = "NULL" if value is None else str(value)
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)
