"""Tables and coloured output. A library for this would add a quarter to a command's run time."""

from __future__ import annotations

import os
from collections.abc import Sequence

import click


def printable(text: object) -> str:
    """Replace unprintable characters, so that untrusted text cannot control the terminal."""
    return "".join(each if each.isprintable() else "?" for each in str(text))


def say(text: str, colour: str | None = None, bold: bool | None = None) -> None:
    """Print a line; in colour on a terminal, unless NO_COLOR is set."""
    plain = printable(text)
    click.echo(plain if os.environ.get("NO_COLOR") else click.style(plain, fg=colour, bold=bold))


def print_table(
    heads: Sequence[str], rows: Sequence[Sequence[object]], colours: Sequence[str | None] = ()
) -> None:
    """Print a table, with numbers right-aligned; `colours` is empty or has one item per row."""
    columns = list(zip(heads, *rows, strict=True))
    forms = [
        (">" if any(isinstance(cell, int) for cell in column) else "<")
        + str(max(len(str(cell)) for cell in column))
        for column in columns
    ]

    def line(cells: Sequence[object]) -> str:
        return "  ".join(map(format, map(str, cells), forms)).rstrip()

    say(line(heads), bold=True)
    for at, row in enumerate(rows):
        say(line(row), colours[at] if colours else None)


def describe_cluster(name: str, id: str) -> str:
    """Return a cluster's name and id for a message. Either may be unknown, and is then empty."""
    return printable(f"{name} (id {id})" if name and id else name or id or "without an id")
