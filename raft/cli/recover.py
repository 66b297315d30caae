"""raft recover: force a new one-node cluster from a survivor after a permanent quorum loss."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence

import click

from raft.cli.cluster_options import NODE_FILE, json_option
from raft.cli.json_output import moment, print_result, to_json
from raft.cli.key_options import key_options
from raft.cli.tables import print_table
from raft.errors import BadConfiguration, RaftError
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.repair import disaster
from raft.storage.repair.disaster import DirectorySummary, RecoveryPlan, Wreck

FAILED = 1

Found = DirectorySummary | Wreck | RaftError
"""The result of inspecting one data directory: intact, damaged, or unreadable."""


@click.command()
@click.option("--survey", "only_survey", is_flag=True, help="Only show what each DIR contains.")
@json_option
@click.option(
    "--peers", default="", metavar="ADDRESS", help="A new peer address for the surviving node."
)
@click.option(
    "--clients", default="", metavar="ADDRESS", help="A new client address for the surviving node."
)
@click.option("--dry-run", is_flag=True, help="Print what would be done, and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@click.option(
    "--cluster", "cluster_id", metavar="ID", help="Refuse unless DIR belongs to this cluster."
)
@click.option(
    "--force",
    is_flag=True,
    help="Recover even if the survivors are a majority, or the node is not a member.",
)
@click.option(
    "-c", "--config", type=NODE_FILE, help="Take the encryption keys from this node's file."
)
@click.argument("directories", metavar="DIR...", nargs=-1, required=True)
@key_options
def recover(
    keys: Keyring,
    only_survey: bool,
    as_json: bool,
    peers: str,
    clients: str,
    dry_run: bool,
    yes: bool,
    cluster_id: str | None,
    force: bool,
    directories: Sequence[str],
    **_: object,
) -> int:
    """Force a new one-node cluster from the stopped node whose data directory is the first DIR.

    Use this only if a majority of the voters is permanently lost: writes that only the lost nodes
    had are gone. List the data directories of all other survivors after the first; the command
    refuses if one of them has a more recent log. Afterwards, empty those directories and add their
    nodes again with `raft join`.
    """
    if only_survey:
        return show(directories, as_json, keys)
    chosen, *others = (disaster.inspect_directory(directory, keys) for directory in directories)
    if cluster_id not in (None, theirs := chosen.identity.cluster_id):
        raise BadConfiguration(f"{chosen.path} has the cluster id {theirs}, not {cluster_id}")
    intended = disaster.plan(
        chosen,
        others,
        peer_address=peers,
        client_address=clients,
        command=shlex.join(["raft", "recover", *directories, *(["--force"] if force else [])]),
        force=force,
    )
    for line in describe_plan(intended, others):
        click.echo(line, err=as_json)
    if dry_run:
        print_result(as_json, "Nothing was done.", survivor=as_mapping(chosen), cluster_id=None)
        return 0
    if not yes:
        if not sys.stdin.isatty():
            raise BadConfiguration(
                "cannot prompt, because stdin is not a terminal; check --dry-run, then pass --yes"
            )
        click.confirm("Recover from this node?", abort=True, err=as_json)
    disaster.recover(intended, keys)
    message = (
        f"{chosen.identity.server_id} is now the only member of cluster "
        f"{intended.note.cluster_id}. Start it; then empty the data directories of the other "
        "nodes, and add them with raft join. Until then there is one voter, and one copy of "
        "the data."
    )
    print_result(as_json, message, survivor=as_mapping(chosen), cluster_id=intended.note.cluster_id)
    return 0


def describe_plan(intended: RecoveryPlan, others: Sequence[DirectorySummary]) -> list[str]:
    """Return the lines that describe what a recovery will do, and which data may be lost."""
    found, id = intended.summary, intended.summary.identity.server_id
    gone = sorted(found.configuration.ids - {id})
    alive = {other.identity.server_id for other in others}
    lost = [name for name in gone if name not in alive]
    kept = f"Entries {found.committed + 1} to {found.last_index}"
    reached = f"entry {found.last_index} of term {found.last_term}"
    lines = [
        (
            f"{id} has the log up to {reached}, and will continue alone as cluster "
            f"{intended.note.cluster_id}."
        ),
    ]
    if lost:
        lines.append(
            f"Entries that only {' or '.join(lost)} had are lost, including acknowledged writes."
        )
    if found.is_repairing:
        lines.append(
            f"The entries that {id} had before its log was damaged are lost too: up to entry "
            f"{found.lost[1]} of term {found.lost[0]}."
        )
    if found.last_index > found.committed:
        lines.append(f"{kept} are kept, although some of them may never have been acknowledged.")
    if alive:
        behind = ", ".join(sorted(alive))
        lines.append(
            f"Empty the data directories of {behind} afterwards: {id} needs no data from them."
        )
    lines.append(
        f"Never start {', '.join(gone) or 'another node'} with the old data directory again."
    )
    return lines


def show(directories: Sequence[str], as_json: bool, keys: Keyring = NO_KEYS) -> int:
    """Print a summary of each directory; return 0, or `FAILED` if one is damaged or unreadable."""
    found = list(disaster.look(directories, keys))
    if as_json:
        click.echo(to_json({path: as_mapping(each) for path, each in found}, indent=2))
    else:
        _print_summaries(found)
        for line in remarks(found):
            click.echo(line)
    return 0 if all(isinstance(each, DirectorySummary) for _, each in found) else FAILED


def _print_summaries(found: Sequence[tuple[str, Found]]) -> None:
    """Print what is in each directory as a table."""
    rows = []
    headings = ("server", "incarnation", "term", "last entry", "of term", "committed", "members")
    for _, each in found:
        if isinstance(each, DirectorySummary):
            members = (
                f"{member.id}" if member.voter else f"({member.id})"
                for member in each.configuration.members
            )
            cells = (
                each.identity.server_id,
                each.identity.incarnation,
                each.hard_state.current_term,
                each.last_index,
                each.last_term,
                f"{each.committed} or more",
                " ".join(members),
            )
            rows.append(cells)
    print_table(headings, rows)


def remarks(found: Sequence[tuple[str, Found]]) -> list[str]:
    """Return notes about individual directories, followed by the nodes of each cluster."""
    lines = []
    clusters: dict[str, list[str]] = {}
    for path, each in found:
        if isinstance(each, RaftError):
            lines.append(_error_line(path, each))
            continue
        if isinstance(each, Wreck):
            lines += describe_damage(path, each)
            continue
        clusters.setdefault(each.identity.cluster_id, []).append(each.identity.server_id)
        if each.is_pending:
            lines.append(f"{path}: a recovery is pending; the node's next start completes it")
        if each.is_repairing:
            lines.append(
                f"{path}: the log was damaged, and has lost entries up to entry {each.lost[1]} of "
                f"term {each.lost[0]}; until other nodes resend them, {each.identity.server_id} "
                "starts no election, and votes only for nodes that have them"
            )
        if each.divergence is not None:
            lines.append(
                f"{path}: the state of this node has diverged since entry "
                f"{each.divergence.index}, so it does not serve"
            )
        for note in each.recoveries:
            at = moment(note.recovered_at)
            members = ", ".join(sorted(note.previous_configuration.ids))
            lines.append(
                f"{each.identity.server_id}: recovered {at} as cluster {note.cluster_id}, from "
                f"cluster {note.previous_cluster_id} with the members {members}, by the command: "
                f"{note.command}"
            )
    for cluster, servers in clusters.items():
        lines.append(f"Nodes of cluster {cluster or 'without an id'}: {', '.join(servers)}")
    return lines


def _error_line(path: str, error: Exception) -> str:
    return f"raft: {error}" if os.path.abspath(path) in str(error) else f"raft: {path}: {error}"


def describe_damage(path: str, found: Wreck) -> list[str]:
    """Describe what is intact in a damaged directory, and whether other nodes can repair it."""
    id, salvaged = found.identity.server_id, found.salvaged
    good = ", ".join(f"{each.start} to {each.end - 1}" for each in salvaged.stretches)
    lines = [_error_line(path, found.error), f"{id}: intact entries: {good or 'none'}."]
    if salvaged.last is not None:
        lines.append(
            f"{id}: its log went up to entry {salvaged.last[1]} of term {salvaged.last[0]}."
        )
    lines += [f"{id}: damaged: {damage}" for damage in salvaged.damages]
    if found.helpless:
        lines.append(f"{id}: {found.helpless}")
    else:
        lines.append(
            f"{id}: the other nodes can repair it; set `repair = true` under [node] and start it."
        )
    return lines


def as_mapping(each: Found) -> dict[str, object]:
    """Return the summary of a directory as plain values for JSON output."""
    if isinstance(each, RaftError):
        return {"error": str(each)}
    if isinstance(each, Wreck):
        last_term, last_index = each.salvaged.last or (None, None)
        return {
            "error": str(each.error),
            "server_id": each.identity.server_id,
            "cluster_id": each.identity.cluster_id,
            "good": [[part.start, part.end] for part in each.salvaged.stretches],
            "damages": [
                {"path": damage.path, "offset": damage.offset, "reason": damage.reason}
                for damage in each.salvaged.damages
            ],
            "last_index": last_index,
            "last_term": last_term,
            "can_be_repaired": not each.helpless,
        }
    return {
        "cluster_id": each.identity.cluster_id,
        "server_id": each.identity.server_id,
        "incarnation": each.identity.incarnation,
        "term": each.hard_state.current_term,
        "last_index": each.last_index,
        "last_term": each.last_term,
        "committed": each.committed,
        "snapshot_index": each.snapshot_index,
        "configuration_index": each.configuration_index,
        "members": [
            {"id": member.id, "voter": member.voter, "incarnation": member.incarnation}
            for member in each.configuration.members
        ],
        "joint_with": sorted(each.configuration.outgoing),
        "is_pending": each.is_pending,
        "lost_index": each.lost[1] if each.is_repairing else 0,
        "lost_term": each.lost[0] if each.is_repairing else 0,
        "diverged_index": each.divergence.index if each.divergence else 0,
        "recoveries": [
            {
                "time": note.recovered_at,
                "cluster_id": note.cluster_id,
                "previous_cluster_id": note.previous_cluster_id,
                "previous_members": sorted(note.previous_configuration.ids),
                "command": note.command,
            }
            for note in each.recoveries
        ],
    }
