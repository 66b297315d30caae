"""raft backup and raft restore: save a running cluster's state to a file, and restore it."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout, suppress
from pathlib import Path
from typing import Any

import click

from raft.cli import consent
from raft.cli.backup_files import copying, opened_stream, verify_content
from raft.cli.certs import unused
from raft.cli.cluster_options import Cluster, cluster_options_with, interruptible, run, wait_option
from raft.cli.json_output import moment, print_result
from raft.cli.key_options import key_options
from raft.cli.progress import progress
from raft.cli.tables import describe_cluster, printable
from raft.cli.waiting import waiting
from raft.client import RaftClient
from raft.errors import BadConfiguration, OutcomeUnknown, RaftError, Timeout, WouldReplace
from raft.formats.backup_file import Backup, verify
from raft.formats.restore_consent import RestoreConsent
from raft.security.keys import NO_KEYS, Keyring

WAIT_SECONDS = 60.0
RESTORE_SECONDS = 600.0

_FILE = click.Path(dir_okay=False, readable=False, allow_dash=True)


@click.command()
@cluster_options_with("--from")
@wait_option(WAIT_SECONDS, "Seconds to wait for a node to start the backup.")
@click.option("--verify", "only_verify", is_flag=True, help="Only check that FILE is intact.")
@click.option("--plain", is_flag=True, help="Write plain text, even if the cluster encrypts.")
@click.argument("file", type=_FILE)
@key_options
def backup(
    keys: Keyring,
    cluster: Cluster,
    as_json: bool,
    wait_seconds: float,
    only_verify: bool,
    plain: bool,
    file: str,
) -> int:
    """Save the state of a running cluster to the new file FILE.

    The backup contains every write that was acknowledged before the command started. The cluster
    keeps serving meanwhile. Use `raft restore` to restore it. The file is encrypted if this
    command has keys, either from its options or from the [encryption] table of --config. A cluster
    that encrypts its data needs those, or --plain.

    FILE may be a pipe. If it is -, the backup goes to standard output and the result to standard
    error, or with --verify it is read from standard input.
    """
    if only_verify:
        return _verify(file, keys, as_json)
    with interruptible(), opened_stream(file, is_output=True) as stream:
        # A backup makes the node take a snapshot, so an unwritable path is refused first.
        if stream is None and not os.access(parent := unused(Path(file)).parent, os.W_OK):
            raise click.ClickException(
                f"this user has no permission to write to {parent}; choose another directory"
            )
        # Only the command line passes a stream in place of the path.
        target: Any = stream or file
        try:
            with cluster.blocking() as client:
                keys = NO_KEYS if plain else keys
                with (
                    waiting("the backup", wait_seconds, cluster, is_transfer=True),
                    progress("Saving") as done,
                ):
                    saved = client.backup(
                        target, wait_seconds, progress=done, keys=keys, plain=plain
                    )
        except BadConfiguration as error:
            options = "--encryption-keys, the file of a node with keys as --config, or --plain"
            text = str(error).replace("keys, or plain=True", options)
            raise click.ClickException(text) from error
        except BrokenPipeError as error:
            raise click.ClickException(
                f"the reader has closed {error.filename}, so the backup is incomplete"
            ) from error
    if saved.warning:
        click.echo(printable(f"raft: this backup may lack data: {saved.warning}."), err=True)
    shown = file if stream is None else f"to {stream.name}"
    with redirect_stdout(sys.stderr if stream and stream.name != file else sys.stdout):
        print_result(as_json, f"Saved {shown}: {describe_backup(saved)}.", **facts(saved))
    return 0


def _verify(file: str, keys: Keyring, as_json: bool) -> int:
    with interruptible(), opened_stream(file, is_output=False) as stream:
        found = verify_content(stream or file, keys)
    shown = file if stream is None else f"The backup from {stream.name}"
    verdict = "is undamaged, but lacks data" if found.meta.fault else "is intact"
    print_result(as_json, f"{shown} {verdict}: {describe_backup(found)}.", **facts(found))
    if found.meta.fault and not as_json:
        click.echo(printable(f"Its snapshot has failed the node's check: {found.meta.fault}."))
    return 0


@contextmanager
def _verified_file(file: str, keys: Keyring) -> Iterator[tuple[str, Backup]]:
    """Yield the path and description of a backup whose checksums are right.

    A stream is copied, because a restore begins again if the leader changes.
    """
    with ExitStack() as stack:
        with interruptible():
            if (stream := stack.enter_context(opened_stream(file, is_output=False))) is None:
                found = verify(file, keys)
            else:
                copied, copy = stack.enter_context(copying(stream))
                file, found = copy.name, verify(copied, keys)
                copy.flush()
        yield file, found


@click.command()
@cluster_options_with("--to")
@wait_option(RESTORE_SECONDS, "Seconds to wait for the restore to finish.")
@consent.consent_options
@click.option("--replace", is_flag=True, help="Overwrite the cluster's existing state.")
@click.option(
    "--from-cluster",
    "source",
    metavar="NAME",
    help="With --replace, accept a backup of the other cluster that has this name or id.",
)
@click.option(
    "--plain", is_flag=True, help="Let nodes without encryption store an encrypted backup's data."
)
@click.option(
    "--accept-loss", is_flag=True, help="Restore a backup whose snapshot has failed its check."
)
@click.option(
    "--hold-timers",
    is_flag=True,
    help="Run no timers or other background work of a Durable class until `raft timers release`.",
)
@click.option("--check", is_flag=True, help="Only check that FILE is intact; restore nothing.")
@click.argument("file", type=_FILE)
@key_options
def restore(
    keys: Keyring,
    cluster: Cluster,
    as_json: bool,
    wait_seconds: float,
    replace: bool,
    source: str | None,
    plain: bool,
    accept_loss: bool,
    hold_timers: bool,
    check: bool,
    yes: bool,
    name: str | None,
    file: str,
) -> int:
    """Replace the state of a running cluster with the backup FILE.

    If the cluster already has data, --replace is required, and for another cluster's backup also
    --from-cluster. Without --replace, the restore fails if a client writes meanwhile. The restore
    is atomic: either all nodes replace their state at the same log index, or none does.

    FILE may be a pipe, or - for standard input. It is then copied to a temporary file first.
    """
    if check:
        return _verify(file, keys, as_json)
    with _verified_file(file, keys) as (path, found):
        if replace:
            consent.ask(cluster, yes, name, f"replace its entire state with {found.path}?", file)
        elif name is not None:
            consent.check_name(cluster, True, name)
        allowed = RestoreConsent(replace, source, plain, accept_loss)
        return _restore(cluster, path, found, keys, wait_seconds, allowed, hold_timers, as_json)


def _restore(
    cluster: Cluster,
    path: str,
    found: Backup,
    keys: Keyring,
    wait_seconds: float,
    allowed: RestoreConsent,
    hold_timers: bool,
    as_json: bool,
) -> int:
    async def work(client: RaftClient) -> int:
        try:
            with progress("Restoring", found.size_bytes) as done:
                index = await client.restore(
                    path,
                    wait_seconds,
                    replace=allowed.replace,
                    from_cluster=allowed.from_cluster,
                    plain=allowed.plain,
                    accept_loss=allowed.accept_loss,
                    hold_timers=hold_timers,
                    progress=done,
                    keys=keys,
                )
        except (WouldReplace, BadConfiguration) as error:
            hint = str(error.args[0]).replace("allow it with replace", "allow it with --replace")
            raise click.ClickException(printable(f"nothing was restored: {hint}")) from error
        except (Timeout, OutcomeUnknown) as error:
            if isinstance(error, Timeout) and not error.appended:
                raise
            raise click.ClickException(
                f"{error} Check whether the state was restored, or restore again."
            ) from error
        message = f"Restored {found.path} as entry {index}: {describe_backup(found)}."
        with suppress(RaftError):
            if hold_timers or (await client.leader_status()).get("timers_held"):
                message += " Timers and other background work are held until `raft timers release`."
        print_result(as_json, message, restored_index=index, **facts(found))
        return 0

    with warning_if_interrupted(), waiting("the restore", wait_seconds, cluster, is_transfer=True):
        return run(cluster, work)


class _Interrupted(click.ClickException):
    exit_code = 128 + signal.SIGINT


@contextmanager
def warning_if_interrupted() -> Iterator[None]:
    """Tell an operator who interrupts a restore that it may complete nevertheless."""
    try:
        yield
    except (click.Abort, KeyboardInterrupt) as error:
        raise _Interrupted(
            "interrupted; if the upload had ended, the cluster still completes the restore, so "
            "check its state"
        ) from error


def describe_backup(found: Backup) -> str:
    """Return a one-line description of a backup."""
    meta = found.meta
    # An unversioned state machine reports version 0, which is equivalent to version 1.
    version = max(1, meta.machine_version)
    machine = f"{meta.machine or 'unnamed state machine'}, version {version}"
    if meta.machine == "objects":
        # Its version is that of txraft's format, which a reader would take for the class's own.
        machine = "a replicated class"
    message = (
        f"cluster {describe_cluster(meta.cluster, meta.cluster_id)} up to entry {meta.index} of "
        f"term {meta.term}, {machine}, {found.size_bytes} bytes, taken {moment(meta.taken_at)} "
        f"from {meta.server_id}"
    )
    if found.key_id:
        message += f", encrypted with the key {found.key_id}"
    if meta.fault:
        message += ", marked as faulty"
    # These names come from the file, so they may contain terminal control characters.
    return printable(message)


def facts(found: Backup) -> dict[str, object]:
    """Return the description of a backup as fields for JSON output."""
    keys = ("cluster_id", "index", "term", "machine", "machine_version", "taken_at", "server_id")
    meta = {key: getattr(found.meta, key) for key in ("cluster", *keys, "fault")}
    return {"file": found.path, "size_bytes": found.size_bytes, "key_id": found.key_id, **meta}
