"""The options of the commands that read or write encrypted files."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable
from typing import Any

import click

from raft.config import read_tables
from raft.security.keys import NO_KEYS, Keyring


def key_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the encryption options to a command, and pass it `keys` from them or from --config."""

    @click.option(
        "--encryption-keys",
        envvar="RAFT_ENCRYPTION_KEYS",
        type=click.Path(dir_okay=False),
        help="The file with the encryption keys. [env: RAFT_ENCRYPTION_KEYS]",
    )
    @click.option(
        "--encryption-command",
        envvar="RAFT_ENCRYPTION_COMMAND",
        metavar="COMMAND",
        help="A program that prints the encryption keys. [env: RAFT_ENCRYPTION_COMMAND]",
    )
    @functools.wraps(function)
    def called(*first: Any, **given: Any) -> Any:
        keys = _chosen(given.pop("encryption_keys"), given.pop("encryption_command"))
        return function(*first, keys=keys, **given)

    return called


def _chosen(path: str | None, command: str | None) -> Keyring:
    if path is not None and command is not None:
        raise click.UsageError("give --encryption-keys or --encryption-command, not both")
    if path is not None:
        return Keyring.from_file(path)
    if command is not None:
        try:
            program, *arguments = shlex.split(command)
        except ValueError:
            raise click.UsageError(
                "--encryption-command is empty, or has an unclosed quote"
            ) from None
        return Keyring.from_command([program, *arguments])
    config = click.get_current_context().params.get("config")
    return read_tables(config).read_keys() if config else NO_KEYS
