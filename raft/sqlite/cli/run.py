"""raft sql run: execute SQL statements, and print the result as a table or as JSON."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import pairwise
from typing import Any, Final

import click

from raft.cli.cluster_options import Cluster, cluster_options, consistency_options
from raft.cli.json_output import finite_float, to_json, value_from_json
from raft.cli.kv import KeyValueTarget
from raft.cli.tables import say
from raft.cli.write_read import text_of
from raft.errors import CommandError
from raft.sqlite.cli.scripts import line_end_of, statements
from raft.sqlite.migrations import SETTINGS
from raft.sqlite.rules import STORED_PRAGMAS, VARYING_FUNCTIONS
from raft.sqlite.schema_check import later_refusals
from raft.sqlite.tokens import tokens, unquoted, verb_of
from raft.sqlite.versions import NEWEST

WIDEST: Final = 60
"""The maximum column width. A longer value is printed in full, but does not widen its column."""

_READING: Final = frozenset({"select", "values", "explain"})
_WRITING: Final = frozenset({"insert", "replace", "update", "delete"})
_KINDS: Final = ("text", "number", "value")
_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_REMEDIES: Final = {
    "too-large": "`raft sql dump` gets all rows",
    "too-long": "--timeout gives a query more time",
}


class _Run(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Keep the order of the values, which click knows only within each option."""
        _, _, order = self.make_parser(ctx).parse_args(list(args))
        rest = super().parse_args(ctx, args)
        given = {kind: iter(ctx.params.pop(kind) or ()) for kind in _KINDS}
        ctx.params["values"] = [(it.name, next(given[it.name])) for it in order if it.name in given]
        return rest


@click.command(cls=_Run)
@click.argument("statement")
@click.argument("untyped", nargs=-1, metavar="")
@click.option("--text", multiple=True, metavar="TEXT", help="The next value, as text.")
@click.option("--number", multiple=True, metavar="NUMBER", help="The next value, as a number.")
@click.option(
    "--value", multiple=True, metavar="JSON", help="The next value, as JSON, such as null or true."
)
@consistency_options("The read consistency level of a query")
@click.option("--json-output", is_flag=True, help="The same as --json.")
@cluster_options
def run(
    cluster: Cluster,
    as_json: bool,
    statement: str,
    untyped: tuple[str, ...],
    values: list[tuple[str, str]],
    consistency: str | None,
    max_age: float | None,
    json_output: bool,
) -> int:
    """Run STATEMENT, and print its rows as a table.

    Each --text, --number or --value is bound to its next ? placeholder.
    Several statements run as one transaction. If STATEMENT is -, it is read from standard input.
    """
    if statement in ("load", "dump"):
        raise click.UsageError(f"put the options after {statement}: raft sql {statement} ...")
    if untyped:
        raise click.UsageError(
            f"put an option before the value {untyped[0][:60]!r}: --value if it is JSON, such as "
            "null or a string in double quotes, and otherwise --text or --number"
        )
    context = KeyValueTarget(cluster, as_json)
    found, json_output = _statements_of(statement), json_output or as_json
    if not found and not values:
        click.echo("[]" if json_output else "The script has no statement.", err=not json_output)
        return 0
    if values and len(found) != 1:
        raise click.UsageError(f"values need a single statement, but STATEMENT has {len(found)}")
    parameters = [_parameter(*each) for each in values]
    with context.connect() as client, _plain_refusals():
        if len(found) > 1:
            answer: Any = client.write(["many", [[each] for each in _without_transactions(found)]])
        elif is_query(found[0]):
            query = ["query", found[0], parameters]
            answer = client.read(query, consistency=consistency or "", max_age=max_age)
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


def _parameter(kind: str, word: str) -> Any:
    """Return a value of the type that its option names. SQLite sorts numbers before all text."""
    try:
        if kind != "number":
            return word if kind == "text" else value_from_json(word)
        if not _NUMBER.fullmatch(text := word.strip()):
            raise ValueError("that is not a number")
        return int(text) if text.lstrip("+-").isdecimal() else finite_float(text)
    except (ValueError, RecursionError) as error:
        raise click.UsageError(f"--{kind} is {word[:60]!r}; {error}") from None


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


def _without_transactions(found: list[str]) -> list[str]:
    """Remove each BEGIN with its COMMIT, since the whole script runs as one transaction.

    A BEGIN or COMMIT without its counterpart stays, so that the cluster refuses the script.
    """
    verbs = [(at, verb_of(sql)) for at, sql in enumerate(found)]
    bounds = [(at, verb == "begin") for at, verb in verbs if verb in ("begin", "commit", "end")]
    paired = {
        at
        for (first, first_begins), (second, second_begins) in pairwise(bounds)
        if first_begins and not second_begins
        for at in (first, second)
    }
    return [sql for at, sql in enumerate(found) if at not in paired]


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
        text = error.detail.replace(
            'one "many"', "one script, with no ROLLBACK, SAVEPOINT, or lone BEGIN or COMMIT"
        )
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
