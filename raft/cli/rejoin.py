"""raft rejoin: let a stopped node join its cluster again, with an empty data directory.

The command only composes the steps that an operator could take by hand. It finds out from the
cluster and the node which of them are done, so running it again finishes it.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from raft.cli import consent
from raft.cli.all_nodes import Row, ask_all, gather
from raft.cli.can_stop import reason_to_keep
from raft.cli.cluster_options import (
    NODE_FILE,
    Cluster,
    cluster_options_with,
    interruptible,
    wait_option,
)
from raft.cli.json_output import print_result
from raft.cli.member import POLL_SECONDS, changed, cluster_to_join, newcomer_of
from raft.cli.tables import printable
from raft.cli.waiting import obstacle, waiting
from raft.config import NodeConfig
from raft.config.parsing import read_tables
from raft.errors import BadConfiguration, RaftError, Refused, StorageDamaged
from raft.storage.directory.data_directory import IDENTITY_NAME, LOCK_NAME, DataDirectory
from raft.storage.files import failure

OLD = "before-rejoin-"
"""The name of a data directory that was set aside has this and the time."""

_own_file = click.option(
    "-c",
    "--config",
    "path",
    type=NODE_FILE,
    required=True,
    help="The node's configuration file, which must have no [[members]].",
)


@click.command()
@cluster_options_with(config=_own_file)
@click.option(
    "--start", metavar="COMMAND", help="A command that starts the node's service, and returns."
)
@click.option("--learner", is_flag=True, help="Add the node as a learner, even if it has voted.")
@consent.consent_options
@wait_option(600.0, "Seconds to wait for each step.")
def rejoin(
    cluster: Cluster,
    as_json: bool,
    path: Path,
    start: str | None,
    learner: bool,
    yes: bool,
    name: str | None,
    wait_seconds: float,
) -> None:
    """Let the stopped node that --config describes join again, with the state of the others.

    Run this on the node's host. It removes the node from the cluster, renames its data directory,
    waits until you have started the node, and adds it again. It refuses unless the other voters
    are a healthy majority, and the disk has space. If it is interrupted, run it again.
    """
    node = _without_members(path)
    id, newcomer = node.node.id, newcomer_of(node)
    cluster = cluster_to_join(cluster, node)
    own, rows = _own_status(cluster, node), gather(cluster)
    led = _leader_status(rows)
    row = next((each for each in led["members"] if each["id"] == id), None)
    is_joining = row is not None and row["role"] == "joining"
    learner = learner or (row is not None and row["role"] == "learner")
    if own and row and row["connected"] and not is_joining and own["role"] != "diverged":
        text = f"{id} is a running member, so nothing was done. To replace its data, stop it first."
        return print_result(as_json, text, change=None, id=id)
    _check_stopped(id, own, row)
    done: list[str] = []
    with ExitStack() as stack:
        has_data = not own and _lock(node, led["cluster_id"], stack)
        if row and not is_joining:
            _check_majority(rows, led, id)
        _check_space(node, own, led)
        if not yes and (has_data or (row and not is_joining)):
            _require_terminal(id)
        consent.ask(cluster, yes, name, f"let {id} join again without its present data?")
        stack.enter_context(_naming_steps(done, learner))
        if row and not (own and is_joining):
            # `changed` runs the reactor, which a process can do only once.
            with cluster.connect() as client, waiting("the removal", wait_seconds, cluster):
                client.remove(id, wait_seconds)
        _note(done, f"{id} is out of the cluster")
        if has_data:
            _note(done, f"its old data is in {set_aside(Path(node.node.data_directory))}")
    with _naming_steps(done, learner):
        if not own:
            _await_start(cluster, node, start, wait_seconds)

        async def add(client: Any, seconds: float) -> None:
            await (client.add_learner if learner else client.add)(newcomer, seconds)

        changed(cluster, add, wait_seconds, id, as_learner=learner)
    return print_result(as_json, f"{id} has joined again.", change="rejoin", id=id)


def _without_members(path: Path) -> NodeConfig:
    """Read the node's file. The refusal of `raft join` would advise an empty data directory."""
    node = read_tables(path)
    if node.members:
        raise BadConfiguration(
            f"{path} has [[members]], with which a node without data would try to bootstrap a new "
            "cluster. Nothing was done; delete those blocks, keep the data directory, and run this "
            "again"
        )
    return node


def _own_status(cluster: Cluster, node: NodeConfig) -> dict[str, Any]:
    """Return the status of the node itself; empty if it does not answer."""
    (row,) = ask_all(cluster, {node.advertise.clients: node.node.id})
    return row.status if row.status and row.status["id"] == node.node.id else {}


def _is_empty(status: dict[str, Any]) -> bool:
    return status.get("members") == []


def _leader_status(rows: list[Row]) -> dict[str, Any]:
    leaders = [row.status for row in rows if row.status and row.leads]
    if not leaders:
        raise Refused(f"nothing was done, because {obstacle(rows)}. Keep the node's data directory")
    return max(leaders, key=lambda each: each["term"])


def _check_stopped(id: str, own: dict[str, Any], row: dict[str, Any] | None) -> None:
    """Raise `Refused` if the node may be running with its data. `row` is the leader's view."""
    if not own and row and row["connected"]:
        raise Refused(
            f"nothing was done, because the leader is still connected with {id}, although {id} "
            "does not answer here. Stop the node, and run this again on its host"
        )
    if own and not (_is_empty(own) or (row and row["role"] == "joining")):
        raise Refused(f"the node {id} is running with its former data; stop it, and run this again")


def _check_majority(rows: list[Row], led: dict[str, Any], id: str) -> None:
    """Raise `Refused` unless the other voters can do without the data of node `id`."""
    is_disputed = "the nodes' data differ, and no majority agrees" if led["disputed"] else ""
    if reason := is_disputed or reason_to_keep(rows, id):
        raise Refused(f"nothing was done, because {reason}; see `raft status`")


def _require_terminal(id: str) -> None:
    if not sys.stdin.isatty():
        raise BadConfiguration(
            f"this takes {id} out of the cluster and sets its data aside. There is no terminal at "
            "which to confirm that, so nothing was done; give --yes"
        )


def _check_space(node: NodeConfig, own: dict[str, Any], led: dict[str, Any]) -> None:
    """Raise `Refused` if the node's disk certainly lacks the space for a new copy of the state."""
    path = Path(node.node.data_directory)
    remedy = "Enlarge the disk or free some space, and run this again"
    if own.get("storage_full"):
        raise Refused(f"nothing was done, because the disk of {node.node.id} is full. {remedy}")
    if own:
        return
    # A new member gets the whole log if the leader still has it, and otherwise the snapshot.
    state_bytes = led["log_bytes"] if led["first_index"] <= 1 else led["snapshot_bytes"]
    needed_bytes = state_bytes + 2 * node.limits.segment_bytes
    usage = shutil.disk_usage(path if path.exists() else path.parent)
    # A file system without a fixed size, such as ramfs, reports a total of 0.
    if usage.total and usage.free < needed_bytes:
        raise Refused(
            f"nothing was done, because the disk of {path} has {usage.free / 2**20:,.1f} MiB free, "
            f"and {node.node.id} needs at least {needed_bytes / 2**20:,.1f} MiB beside its old "
            f"data. {remedy}"
        )


def _lock(node: NodeConfig, cluster_id: str, stack: ExitStack) -> bool:
    """Keep the node from starting until `stack` is closed; return whether it has any data."""
    path = Path(node.node.data_directory)
    if not path.parent.is_dir():
        raise BadConfiguration(f"{path} does not exist; run this on the host of {node.node.id}")
    try:
        if not path.exists() or not any(map(_is_data, path.iterdir())):
            return False
    except OSError as error:
        raise BadConfiguration(f"{error}: run this as the user that runs the node") from error
    # A damaged identity is one of the reasons to join again.
    with suppress(StorageDamaged):
        directory = DataDirectory.claim(str(path), shared=True)
        stack.callback(directory.release)
        found = directory.identity
        # A recovery appends to the id, and a node that has never joined has none.
        is_other = found.cluster_id.partition("+")[0] not in ("", cluster_id.partition("+")[0])
        if is_other or found.server_id != node.node.id:
            raise BadConfiguration(
                f"{path} belongs to {found.server_id} of the cluster {found.cluster_id}, and not "
                f"to {node.node.id} of {cluster_id}; nothing was done. Check --config and -e"
            )
    return True


def _is_data(path: Path) -> bool:
    # A start that fails before it has written its identity leaves the lock, and perhaps a draft.
    is_leftover = path.name in (LOCK_NAME, f"{IDENTITY_NAME}.tmp")
    return not (is_leftover or path.name == "lost+found" or path.name.startswith(OLD))


def set_aside(path: Path) -> Path:
    """Rename the data directory, leave an empty one of the same owner, and return the new path."""
    name = OLD + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    try:
        owner = path.stat()
        if os.path.ismount(path) or not os.access(path.parent, os.W_OK):
            # Such a directory cannot be renamed. The identity goes last, so that a command that
            # was interrupted still finds a data directory.
            made = target = path / name
            made.mkdir(mode=0o700)
            found = filter(_is_data, path.iterdir())
            for each in sorted(found, key=lambda it: it.name == IDENTITY_NAME):
                each.rename(target / each.name)
        else:
            made, target = path, path.rename(path.with_name(f"{path.name}.{name}"))
            made.mkdir(mode=0o700)
        if os.geteuid() == 0:
            os.chown(made, owner.st_uid, owner.st_gid)
    except OSError as error:
        raise failure(str(path), error, "renaming the data directory") from error
    return target


def _await_start(cluster: Cluster, node: NodeConfig, start: str | None, seconds: float) -> None:
    """Run the command `start` if there is one, and wait until the node answers without data."""
    id, deadline = node.node.id, time.monotonic() + seconds
    with interruptible():
        if start:
            try:
                subprocess.run(shlex.split(start), check=True, timeout=seconds)  # noqa: S603
            except (OSError, ValueError, subprocess.SubprocessError) as error:
                raise click.ClickException(f"--start has failed: {error}") from error
        else:
            click.echo(printable(f"Start {id} now. This command waits for it."), err=True)
        while not (own := _own_status(cluster, node)):
            if time.monotonic() > deadline:
                raise click.ClickException(f"{id} has not started within {seconds:g} s")
            time.sleep(POLL_SECONDS)
    if not _is_empty(own):
        raise click.ClickException(f"{id} runs with its former data; is this the node's host?")


def _note(done: list[str], step: str) -> None:
    done.append(step)
    click.echo(printable(f"Done: {step}."), err=True)


@contextmanager
def _naming_steps(done: list[str], is_learner: bool) -> Iterator[None]:
    """If the block fails, say which steps are done, and how to finish."""
    try:
        yield
    except (RaftError, click.ClickException) as error:
        # The cluster forgets the role of a node that it has removed.
        again = "again with --learner" if is_learner else "again"
        steps = f"So far, {' and '.join(done)}" if done else "The data directory is unchanged"
        text = f"{str(error).rstrip('.')}. {steps}. Run this command {again} to finish."
        raise click.ClickException(text) from error
