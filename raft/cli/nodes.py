"""raft transfer, raft snapshot and raft version: simple requests to running nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click

from raft.blocking import BlockingClient
from raft.cli.all_nodes import gather
from raft.cli.cluster_options import Cluster, cluster_options, wait_option
from raft.cli.json_output import print_result, to_json
from raft.cli.progress import progress
from raft.cli.tables import print_table, printable
from raft.cli.waiting import waiting
from raft.errors import NotFound, RaftError, StorageFull, Timeout, cause_of
from raft.release import VERSION
from raft.transport.endpoints import readable


@click.command()
@click.argument("id", default="")
@cluster_options
def transfer(cluster: Cluster, as_json: bool, id: str) -> None:
    """Transfer the leadership to the voter ID, or to the best successor.

    Among voters that can serve equally well, a higher priority counts first, and then the time
    since the start. The new leader keeps its term, whatever its own priority.
    """
    with cluster.connect() as client:
        before, _ = client.leader()
        try:
            # A leader that is about to yield to a higher priority must learn of the choice.
            is_done = before == id and not client.leader_status().get("preference")
            leader = before if is_done else client.transfer_leadership(id)
        except Timeout as error:
            if error.appended or not (message := _why_not_taken(client, id)):
                raise
            raise click.ClickException(message) from error
    if id and leader != id:
        raise click.ClickException(f"{leader} won the election, not {id}; try again")
    message = "is the leader already" if leader == before else f"is the leader instead of {before}"
    print_result(as_json, printable(f"{leader} {message}."), leader=leader, previous=before)


def _why_not_taken(client: BlockingClient, id: str) -> str:
    """Explain a failed transfer from the leader's status; return "" if no leader answers."""
    try:
        status: Any = client.leader_status()
    except RaftError:
        return ""
    problems = [
        each for each in status.get("problems", ()) if each["node"] and id in ("", each["node"])
    ]
    causes = "".join(f" {each['title']}." for each in problems) or " Try again."
    return (
        f"{id or 'the other voters'} did not take over, and {status['id']} is still the "
        f"leader.{causes}"
    )


@click.command()
@click.argument("ids", nargs=-1, metavar="[ID]...")
@click.option(
    "--free-log", is_flag=True, help="Also delete the log from which `raft replay` could go back."
)
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Compact the log even if the snapshot fails its check. What it lacks is lost.",
)
@wait_option(600.0, "Seconds to wait for each node.")
@cluster_options
def snapshot(
    cluster: Cluster,
    as_json: bool,
    ids: Sequence[str],
    free_log: bool,
    accept_loss: bool,
    wait_seconds: float,
) -> None:
    """Take a snapshot on each node ID, or on all nodes, one at a time.

    A snapshot speeds up a node's next start. It shortens the log too, but the newest entries stay
    unless you give --free-log. To keep a copy of the state, use `raft backup`.
    """
    found = gather(cluster)
    # The leader lists all members, so an endpoint without an id belongs to a former member.
    has_leader = any(row.leads for row in found)
    rows = {row.id or row.address: row for row in found if row.id or not has_leader}
    if unknown := set(ids) - set(rows):
        raise NotFound(f"no node is called {min(unknown)!r}; the nodes are {', '.join(rows)}")
    nodes = []
    for id in ids or rows:
        index, warning, error = None, "", rows[id].error
        before, freed = rows[id].status or {}, ""
        # The address of a node that forwards may be that of a load balancer.
        by_id = rows[id].is_relayed or before.get("forward")
        server = id if by_id else rows[id].address
        try:
            with (
                cluster.connect(sessions=free_log) as client,
                waiting(f"the snapshot of {id}", wait_seconds),
                progress(f"Snapshot of {printable(id)}"),
            ):
                ask = partial(client._snapshot, server, wait_seconds, accept_loss)
                if free_log and before.get("storage_full"):
                    # Such a node stores no further entry, so it keeps only one snapshot instead.
                    index, warning = ask("FreeLog")
                elif not error:
                    index, warning = ask("TakeSnapshot")
                    index = _free_log(client, ask, index, wait_seconds) if free_log else index
                if free_log and not error:
                    freed = _describe_freed(before, client.status(server))
        except RaftError as failure:
            error = cause_of(failure)
        nodes.append({"id": id, "snapshot_index": index, "error": error, "warning": warning})
        if not error and not as_json:
            but = warning and f", but {warning}"
            click.echo(printable(f"{id} has a snapshot up to entry {index}{but}.{freed}"))
    print_result(as_json, "", nodes=nodes)
    if failed := [f"{each['id']}: {each['error']}" for each in nodes if each["error"]]:
        what = "--free-log" if free_log else "the snapshot"
        raise click.ClickException(f"{what} failed on {'; '.join(failed)}")


def _describe_freed(before: dict[str, Any], after: dict[str, Any]) -> str:
    """Say what `--free-log` has done, given a node's statuses; raise if its disk is still full."""
    if "old_log_bytes" not in after:
        # The node runs an earlier release.
        return ""
    freed_bytes = before.get("old_log_bytes", 0) - after["old_log_bytes"]
    done = (
        f"has deleted {freed_bytes / 2**20:,.1f} MiB of old log"
        if freed_bytes > 0
        else "has no old log to delete, because each file of its log has entries that are needed"
    )
    if after["storage_full"]:
        raise StorageFull(
            f"it {done}. Its disk is still full; enlarge the disk, or delete files outside the "
            "data directory"
        )
    return f" It {done}."


def _free_log(
    client: BlockingClient, ask: Callable[[str], tuple[int, str]], index: int, seconds: float
) -> int:
    """Take a second snapshot just behind the one up to `index`, and return its last index.

    A node keeps its log from its previous snapshot on, in case the newest one gets damaged.
    """
    # This appends an entry that no state machine sees.
    client.open_session()
    deadline = time.monotonic() + seconds
    while (freed := ask("FreeLog")[0]) <= index:
        if time.monotonic() > deadline:
            raise Timeout(
                False, "it applies no new entries, so it keeps its log; see `raft status`"
            )
        time.sleep(0.2)
    return freed


@click.command()
@cluster_options
def version(cluster: Cluster, as_json: bool) -> None:
    """Show the release of this command and of each node, and the state machine's versions.

    The last two columns are about the state machine or class: the version as which it runs now,
    and the versions that the node's code can run. They differ while an upgrade is waiting.
    """
    keys: tuple[str, ...] = (
        "version",
        "machine_version",
        "machine_versions",
        "class_version",
        "code_version",
    )
    keys += ("log_machine_version",)
    nodes = [
        {"id": row.id or None, "address": row.address, "error": row.error}
        | {key: (row.status or {}).get(key) for key in keys}
        for row in gather(cluster)
    ]
    if as_json:
        click.echo(to_json({"version": VERSION, "nodes": nodes}, indent=2))
    else:
        rows = [
            (
                each["id"] or readable(str(each["address"])),
                "unreachable" if each["error"] else each["version"] or "unknown",
                each["class_version"] or each["machine_version"] or "",
                each["code_version"] or " to ".join(map(str, each["machine_versions"] or ())),
            )
            for each in nodes
        ]
        heads = ("node", "txraft release", "state machine's version", "its code can run")
        own = ("(this command)", VERSION, "", "")
        print_table(heads, [*rows, own])
        for each in nodes:
            if (oldest := each["log_machine_version"]) and oldest != each["machine_version"]:
                click.echo(
                    printable(
                        f"The log of {each['id']} begins in version {oldest}. Before a release "
                        f"drops that version, run: raft snapshot {each['id']}"
                    )
                )
    if all(each["error"] for each in nodes):
        raise click.ClickException(f"no node answered: {nodes[0]['error']}")
