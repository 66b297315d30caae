"""raft completion: print the shell completion script."""

from __future__ import annotations

import click
from click.shell_completion import BashComplete, FishComplete, ShellComplete, ZshComplete

SHELLS: dict[str, type[ShellComplete]] = {
    "bash": BashComplete,
    "zsh": ZshComplete,
    "fish": FishComplete,
}


@click.command()
@click.argument("shell", type=click.Choice(list(SHELLS)))
def completion(shell: str) -> None:
    """Print a shell script that completes commands, options and context names."""
    root = click.get_current_context().find_root().command
    click.echo(SHELLS[shell](root, {}, "raft", "_RAFT_COMPLETE").source())
