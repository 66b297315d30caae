"""raft backup and raft restore: the state of a running cluster into a file, and back."""

from __future__ import annotations

import os
from pathlib import Path

import click

from raft.cli import consent
from raft.cli.certs import unused
from raft.cli.cluster_options import Cluster, cluster_options_with, run, wait_option
from raft.cli.json_output import moment, tell
from raft.cli.key_options import key_options
from raft.cli.progress import progress
from raft.cli.tables import harmless
from raft.client import RaftClient
from raft.errors import OutcomeUnknown, Timeout, WouldReplace
from raft.formats.backup_file import Backup, verify
from raft.security.keys import Keyring

WAIT_SECONDS = 60.0
RESTORE_SECONDS = 600.0


@click.command()
@cluster_options_with("--from")
@wait_option(WAIT_SECONDS, "How many seconds a node may take to begin.")
@click.option("--verify", "only_verify", is_flag=True, help="Only check that FILE is whole.")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@key_options
def backup(
    keys: Keyring,
    cluster: Cluster,
    as_json: bool,
    wait_seconds: float,
    only_verify: bool,
    file: Path,
) -> int:
    """Save the state of a running cluster to the new file FILE.

    It has every write that was answered before the command began. The cluster goes on serving.
    `raft restore` brings the backup back. It is encrypted only if this command has keys: from its
    options, or from [encryption] of --config.
    """
    if only_verify:
        found = verify(str(file), keys)
        tell(as_json, f"{file} is whole: {told(found)}.", **facts(found))
        return 0
    # The node takes a snapshot for it, so a file that cannot be written is refused first.
    if not os.access(unused(file).parent, os.W_OK):
        raise click.ClickException(
            f"this user may not write into {file.parent}; choose another directory"
        )

    async def work(client: RaftClient) -> int:
        with progress("Saving") as done:
            saved = await client.backup(str(file), wait_seconds, progress=done, keys=keys)
        tell(as_json, f"Saved {file}: {told(saved)}.", **facts(saved))
        return 0

    return run(cluster, work)


@click.command()
@cluster_options_with("--to")
@wait_option(RESTORE_SECONDS, "How many seconds it may take.")
@consent.consent_options
@click.option("--replace", is_flag=True, help="Replace a state that is there.")
@click.option("--check", is_flag=True, help="Only check that FILE is whole, and restore nothing.")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@key_options
def restore(
    keys: Keyring,
    cluster: Cluster,
    as_json: bool,
    wait_seconds: float,
    replace: bool,
    check: bool,
    yes: bool,
    name: str | None,
    file: Path,
) -> int:
    """Replace the state of a running cluster by the backup FILE.

    A cluster that has a state needs --replace. All servers replace their state at the same place of
    the log, or none does.
    """
    found = verify(str(file), keys)
    if check:
        tell(as_json, f"{file} is whole: {told(found)}.", **facts(found))
        return 0
    if replace:
        consent.ask(cluster, yes, name, f"replace its whole state by {file}?")
    elif name is not None:
        consent.check_name(cluster, True, name)

    async def work(client: RaftClient) -> int:
        try:
            with progress("Restoring", found.size_bytes) as done:
                index = await client.restore(
                    str(file), wait_seconds, replace=replace, progress=done, keys=keys
                )
        except WouldReplace as error:
            hint = str(error.args[0]).replace("allow it with replace", "allow it with --replace")
            raise click.ClickException(f"nothing is restored: {hint}") from error
        except (Timeout, OutcomeUnknown) as error:
            if isinstance(error, Timeout) and not error.appended:
                raise
            raise click.ClickException(f"{error} Look at the state, or restore again.") from error
        said = f"Restored {file} as entry {index}: {told(found)}."
        tell(as_json, said, restored_index=index, **facts(found))
        return 0

    return run(cluster, work)


def told(found: Backup) -> str:
    """Say in one line what a backup is."""
    meta = found.meta
    # A machine without versions says 0, and behaves as the first one.
    machine = (
        f"{meta.machine or 'a machine without a name'}, version {max(1, meta.machine_version)}"
    )
    said = (
        f"cluster {meta.cluster_id or 'without an id'} up to entry {meta.index} of term "
        f"{meta.term}, {machine}, {found.size_bytes} bytes, taken {moment(meta.taken_at)} from "
        f"{meta.server_id}"
    )
    if found.key_id:
        said += f", encrypted with the key {found.key_id}"
    # These names come from the file: they must not command a terminal.
    return harmless(said)


def facts(found: Backup) -> dict[str, object]:
    """Return the same for programs."""
    keys = ("cluster_id", "index", "term", "machine", "machine_version", "taken_at", "server_id")
    meta = {key: getattr(found.meta, key) for key in keys}
    return {"file": found.path, "size_bytes": found.size_bytes, "key_id": found.key_id, **meta}
