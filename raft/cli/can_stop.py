"""raft member can-stop: whether the cluster would go on serving without a node."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any

import click

from raft.cli.all_nodes import Row, gather
from raft.cli.cluster_options import Cluster, Seconds, cluster_options, interruptible
from raft.cli.json_output import print_result
from raft.cli.tables import printable
from raft.cli.waiting import obstacle
from raft.errors import NotFound, Refused, Unauthorized
from raft.ops.problems import BEHIND_SECONDS
from raft.ops.status.member import GONE
from raft.security.keys import COMMAND_SECONDS

POLL_SECONDS = 0.5


@click.command("can-stop")
@click.argument("id")
@click.option(
    "--wait", "wait_seconds", type=Seconds(86_400), help="Seconds to wait until it can be stopped."
)
@cluster_options
def can_stop(cluster: Cluster, as_json: bool, id: str, wait_seconds: float | None) -> None:
    """Exit with 0 only if the node ID can be stopped now.

    That is so if enough of the other voters for a majority answer this command, are ready and have
    caught up, and the members are not being changed. It fails if the node could not start again,
    as with a bad certificate, a bad configuration file or a missing encryption key. It does not
    import newly installed code. It reserves nothing, so stop only one node at a time.
    """
    deadline, has_said = time.monotonic() + (wait_seconds or 0), False
    with interruptible():
        while reason := _reason(cluster, id):
            if time.monotonic() >= deadline:
                raise click.ClickException(f"do not stop {id}: {reason}")
            if not has_said:
                line = f"raft: waiting up to {wait_seconds:g} s until {id} can be stopped; {reason}"
                click.echo(printable(line), err=True)
                has_said = True
            time.sleep(POLL_SECONDS)
    print_result(as_json, printable(f"{id} can be stopped."), id=id, can_stop=True)


def _reason(cluster: Cluster, id: str) -> str:
    rows = gather(cluster)
    if reason := _reason_after_a_moment(cluster, rows, id):
        return reason
    own = next((row for row in rows if row.id == id and row.status), None)
    if own and (cause := _obstacle_in_files(cluster, own)):
        # Waiting would run the node's key command twice a second.
        raise click.ClickException(f"do not stop {id}: it could not start again: {cause}")
    return ""


def _obstacle_in_files(cluster: Cluster, own: Row) -> str:
    """Let a running node read its configuration and keys as a start would; return what fails."""
    status = own.status or {}
    if not status.get("config_file"):
        return ""
    # The address of a node that forwards may be that of a load balancer.
    server = own.id if own.is_relayed or status.get("forward") else own.address
    try:
        with cluster.connect() as client:
            return client._check_start(server, COMMAND_SECONDS + cluster.timeout_seconds)
    except Unauthorized:
        note = f"raft: only an admin can check the configuration file and the keys of {own.id}"
        click.echo(printable(note), err=True)
        return ""


def _reason_after_a_moment(cluster: Cluster, rows: Sequence[Row], id: str) -> str:
    """Also require that the voters get, within a moment, all that is committed now."""
    index = max((row.status["commit_index"] for row in rows if row.status and row.leads), default=0)
    if (reason := reason_to_keep(rows, id)) or not reason_to_keep(rows, id, index):
        return reason
    time.sleep(POLL_SECONDS)
    return reason_to_keep(gather(cluster), id, index)


def reason_to_keep(rows: Sequence[Row], id: str, index: int = 0) -> str:
    """Return why the node `id` must keep running now, or "". A voter needs the entry `index`.

    Raises:
        NotFound, Refused: waiting would not help.
    """
    leaders = [row.status for row in rows if row.status and row.leads]
    if not leaders:
        return obstacle(rows)
    led = max(leaders, key=lambda each: each["term"])
    members = {each["id"]: each for each in led["members"]}
    if id not in members:
        raise NotFound(f"no member is called {id!r}; members are {', '.join(members)}")
    if led["joint"] or led["target"] or led["commit_index"] < led["configuration_index"]:
        return "the members are being changed"
    voters = [at for at, each in members.items() if each["voter"]]
    others, needed = [at for at in voters if at != id], len(voters) // 2 + 1
    if len(others) < needed:
        raise Refused(
            f"the cluster has {len(voters)} voter(s), and no majority without {id}; add a voter, "
            "or accept that it does not serve meanwhile"
        )
    answers = {row.id: row for row in rows}
    if (own := answers.get(id)) and own.status and (cause := _start_obstacle(own.status)):
        return f"it may be unable to start again, because {cause}; `raft status` has the remedy"
    faults = [it for at in others if (it := _fault(members[at], answers.get(at), led, index))]
    serving = (at for at in others if not _fault(members[at], answers.get(at), led, index))
    if len(others) - len(faults) >= needed:
        # A paused voter counts for the majority, but cannot lead.
        is_needed = all(_is_paused(answers[at]) for at in serving)
        return "the other voters are paused because of their version of SQLite" * is_needed
    return f"a majority needs {needed} of the other voters, but {'; '.join(faults)}"


def _is_paused(row: Row) -> bool:
    """Return whether a node says itself that it is paused."""
    members = (row.status or {}).get("members", ())
    return any(each["id"] == row.id and each.get("engine_paused") for each in members)


def _start_obstacle(status: Mapping[str, Any]) -> str:
    """Return what a running node knows that would keep it from starting with its data, or ""."""
    tls = status.get("tls") or {}
    own: Any = next((it for it in status["members"] if it["id"] == status["id"]), {})
    if tls.get("reload_error"):
        return f"it cannot load its files for TLS ({tls['reload_error'].rstrip('.')})"
    if tls.get("expires_seconds", 1) <= 0:
        return "its certificate has expired"
    if status.get("directory_lost") or own.get("directory_lost"):
        return "its data directory was deleted or moved"
    # Different versions of SQLite can cause a divergence too, and only further restarts end it.
    engines = {each.get("engine") for each in status["members"]} - {None, ""}
    if status.get("disputed") and len(engines) < 2:
        return "the nodes' data differ, and no majority agrees"
    return "its log is damaged" if own.get("log_damaged") else ""


def _fault(member: Mapping[str, Any], row: Row | None, led: Mapping[str, Any], index: int) -> str:
    """Return why a voter does not count. `member` is its row in the leader's status `led`."""
    id = member["id"]
    if row is None or row.status is None:
        return f"{id} does not answer ({row.error if row else 'it has no address'})"
    if reason := row.status.get("unready", row.status.get("failure") or "it does not run"):
        return f"{id} is not ready: {reason}"
    if id == led["id"]:
        return ""
    if member["state"] in GONE or not member["connected"] or row.status["term"] != led["term"]:
        return f"{id} does not follow the leader"
    is_behind = member["behind_seconds"] is None or member["behind_seconds"] >= BEHIND_SECONDS
    return f"{id} has not caught up" if is_behind or member["match_index"] < index else ""
