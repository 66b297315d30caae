"""The options of the commands that read or write encrypted files."""

from __future__ import annotations

import functools
import shlex
from collections.abc import Callable
from typing import Any

import click

from raft.config.parsing import read_tables
from raft.security.keys import NO_KEYS, Keyring


class _KeyFile(click.Path):
    def split_envvar_value(self, rv: str) -> list[str]:
        return [rv]


class _KeyCommand(click.types.StringParamType):
    def split_envvar_value(self, rv: str) -> list[str]:
        return [rv]


def key_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the encryption options to a command, and pass it `keys` from them or from --config."""

    @click.option(
        "--encryption-keys",
        envvar="RAFT_ENCRYPTION_KEYS",
        type=_KeyFile(dir_okay=False),
        multiple=True,
        help="The file with the encryption keys. Of several, all decrypt and the last encrypts. "
        "[env: RAFT_ENCRYPTION_KEYS]",
    )
    @click.option(
        "--encryption-command",
        envvar="RAFT_ENCRYPTION_COMMAND",
        metavar="COMMAND",
        type=_KeyCommand(),
        multiple=True,
        help="A program that prints the encryption keys. [env: RAFT_ENCRYPTION_COMMAND]",
    )
    @functools.wraps(function)
    def called(*first: Any, **given: Any) -> Any:
        keys = _chosen(given.pop("encryption_keys"), given.pop("encryption_command"))
        return function(*first, keys=keys, **given)

    return called


def _chosen(paths: tuple[str, ...], commands: tuple[str, ...]) -> Keyring:
    if paths and commands:
        raise click.UsageError("give --encryption-keys or --encryption-command, not both")
    if rings := [*map(Keyring.from_file, paths), *map(_printed_by, commands)]:
        # As with other options, the last one takes precedence.
        return Keyring(tuple(dict.fromkeys(key for each in rings[::-1] for key in each.keys)))
    config = click.get_current_context().params.get("config")
    return read_tables(config).read_keys() if config else NO_KEYS


def _printed_by(command: str) -> Keyring:
    try:
        program, *arguments = shlex.split(command)
    except ValueError:
        raise click.UsageError("--encryption-command is empty, or has an unclosed quote") from None
    return Keyring.from_command([program, *arguments])
