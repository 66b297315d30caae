"""Parsing a command line without running it."""

from __future__ import annotations

from typing import Any

import click

from raft.cli import main


def parse(words: list[str]) -> None:
    """Read a command line without running it; files that it names need not be there."""
    command: Any = main.raft
    while isinstance(command, click.Group):
        command = command.get_command(None, words.pop(0))
    try:
        command.make_context("raft", words)
    except click.UsageError as error:
        if "does not exist" not in error.format_message():
            raise
