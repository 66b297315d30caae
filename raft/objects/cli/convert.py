"""raft convert: turn the data of a Replicated or Coordinated class into that of a Durable one."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import click

from raft.cli.key_options import key_options
from raft.config.machines import as_machine, load_machine
from raft.objects import Durable
from raft.objects.earlier import directories
from raft.security.keys import Keyring


@click.command()
@click.option(
    "--machine",
    required=True,
    metavar="MODULE:CLASS",
    help="The class that the nodes ran last, with Durable as its base class.",
)
@click.option(
    "--backup",
    nargs=2,
    type=click.Path(dir_okay=False),
    metavar="OLD NEW",
    help="Convert a backup of txraft 0.1 instead. Later ones can be restored as they are.",
)
@click.option("--dry-run", is_flag=True, help="Replay and verify the log, and change nothing.")
@click.option(
    "--allow-unverified",
    is_flag=True,
    help="Go on if no node has recorded the results of the last commands.",
)
@click.option(
    "--allow-exceptions",
    is_flag=True,
    help="Go on if a command raises an exception, and no node has recorded whether it did there.",
)
@click.argument("paths", metavar="[DIR]...", nargs=-1)
@key_options
def convert(
    keys: Keyring,
    machine: str,
    backup: tuple[str, str] | None,
    dry_run: bool,
    allow_unverified: bool,
    allow_exceptions: bool,
    paths: Sequence[str],
) -> None:
    """Convert the data of a Replicated or Coordinated class to Durable.

    Stop all nodes, copy their data directories to a safe place, and name each DIR. The command
    replays the most recent log, and gives each directory the resulting state. Earlier releases of
    your class cannot read it.
    """
    if bool(paths) == bool(backup) or (backup and dry_run):
        raise click.UsageError("give the data directories of all nodes, or only --backup")
    try:
        kind = load_machine(as_machine(machine), [Path.cwd()])
    except ValueError as error:
        raise click.ClickException(f"{machine} cannot be loaded: {error}") from error
    if not (isinstance(kind, type) and issubclass(kind, Durable)):
        raise click.ClickException(f"{machine} is not a class with the base class Durable")
    if backup:
        directories.convert_backup(*backup, kind, keys)
        click.echo(f"Saved {backup[1]}.")
        return
    if (converted := directories.replay(paths, kind, keys, allow_exceptions)) is None:
        click.echo("No directory has the data of a former base class. Nothing was done.")
        return
    source, count = converted.source, converted.unverified_count
    if count and not allow_unverified:
        # A restart cannot help, since the nodes would record the results of an edited class too.
        raise click.ClickException(
            f"no node has recorded the results of the last {count} commands, as after a kill, a "
            "stop while timers ran, or txraft 0.1. No file was changed. Compare your code with "
            "that which the nodes ran last; if only the base class differs, add --allow-unverified"
        )
    click.echo(f"Replayed the log of {source.identity.server_id} up to entry {source.last_index}.")
    if count:
        click.echo(f"The last {count} commands are unverified; check the data afterwards.")
    else:
        click.echo("The results are those that the nodes recorded.")
    if reason := directories.start_error(kind, converted.replica):
        click.echo(f"Correct the class after the conversion, or no node starts: {reason}", err=True)
    if dry_run:
        click.echo("Nothing was done.")
        return
    directories.install(converted)
    given = {each.identity.server_id for each, _ in converted.directories}
    click.echo(f"Converted {', '.join(sorted(given))}. Start these nodes.")
    if others := sorted(source.configuration.ids - given):
        click.echo(f"Let {', '.join(others)} join again, with an empty data directory.")
