"""raft recover: go on with the survivor of a cluster that has lost its majority for good."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence

import click

from raft.cli.cluster_options import json_option
from raft.cli.json_output import moment, tell, to_json
from raft.cli.key_options import key_options
from raft.cli.tables import print_table
from raft.errors import BadConfiguration, RaftError
from raft.security.keys import NO_KEYS, Keyring
from raft.storage.repair.survey import RecoveryPlan, Survey, Wreck, look, plan, survey
from raft.storage.repair.survey import recover as carry_out

FAILED = 1

Found = Survey | Wreck | RaftError
"""What a survey tells of one directory."""


@click.command()
@click.option("--survey", "only_survey", is_flag=True, help="Only show the content of each DIR.")
@json_option
@click.option("--peers", default="", metavar="ADDRESS", help="Where other servers will dial it.")
@click.option("--clients", default="", metavar="ADDRESS", help="Where clients will dial it.")
@click.option("--dry-run", is_flag=True, help="Print what would be done, and change nothing.")
@click.option("--yes", is_flag=True, help="Do not ask.")
@click.option("--cluster", "cluster_id", metavar="ID", help="Refuse unless DIR is of this cluster.")
@click.option("--force", is_flag=True, help="Even if the survivors are a majority.")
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
) -> int:
    """Let the stopped server with the first data directory DIR go on alone.

    Only for a cluster that has lost a majority of its voters for good: writes that only the lost
    ones had are gone. Name the directories of all other survivors after it; the command refuses if
    one of them has more. Empty them afterwards, and let them join again as new servers.
    """
    if only_survey:
        return show(directories, as_json, keys)
    chosen, *others = (survey(directory, keys) for directory in directories)
    if cluster_id not in (None, theirs := chosen.identity.cluster_id):
        raise BadConfiguration(f"{chosen.path} belongs to the cluster {theirs}, not {cluster_id}")
    intended = plan(
        chosen,
        others,
        peer_address=peers,
        client_address=clients,
        command=shlex.join(["raft", "recover", *directories, *(["--force"] if force else [])]),
        force=force,
    )
    for line in told(intended, others):
        click.echo(line, err=as_json)
    if dry_run:
        tell(as_json, "Nothing is done.", survivor=as_mapping(chosen), cluster_id=None)
        return 0
    if not yes:
        if not sys.stdin.isatty():
            raise BadConfiguration("nobody can be asked here: look at --dry-run, then give --yes")
        click.confirm("Recover it?", abort=True, err=as_json)
    carry_out(intended, keys)
    said = (
        f"{chosen.identity.server_id} is cluster {intended.note.cluster_id} by itself. Start it; "
        "then wipe the others, and let them join (raft join)."
    )
    tell(as_json, said, survivor=as_mapping(chosen), cluster_id=intended.note.cluster_id)
    return 0


def told(intended: RecoveryPlan, others: Sequence[Survey]) -> list[str]:
    """Say what a recovery does, and what may be lost by it."""
    found, id = intended.survey, intended.survey.identity.server_id
    gone = sorted(found.configuration.ids - {id})
    alive = {other.identity.server_id for other in others}
    lost = [name for name in gone if name not in alive]
    kept = f"Entries {found.committed + 1} to {found.last_index}"
    reached = f"entry {found.last_index} of term {found.last_term}"
    lines = [
        f"{id} has the log up to {reached}, and goes on alone as {intended.note.cluster_id}.",
    ]
    if lost:
        lines.append(f"Entries that only {' or '.join(lost)} had are lost, answered writes too.")
    if found.is_repairing:
        lines.append(
            f"What {id} had before its log was damaged is lost too: up to entry "
            f"{found.lost[1]} of term {found.lost[0]}."
        )
    if found.last_index > found.committed:
        lines.append(f"{kept} are kept, though some of them may never have been answered.")
    if alive:
        behind = ", ".join(sorted(alive))
        lines.append(
            f"Empty the data directories of {behind} afterwards: {id} needs nothing of them."
        )
    lines.append(f"Never start {', '.join(gone) or 'anybody'} with the old data directory again.")
    return lines


def show(directories: Sequence[str], as_json: bool, keys: Keyring = NO_KEYS) -> int:
    """Print what is in each directory; fail if one of them cannot be told."""
    found = list(look(directories, keys))
    if as_json:
        click.echo(to_json({path: as_mapping(each) for path, each in found}, indent=2))
    else:
        _print_surveys(found)
        for line in remarks(found):
            click.echo(line)
    return 0 if all(isinstance(each, Survey) for _, each in found) else FAILED


def _print_surveys(found: Sequence[tuple[str, Found]]) -> None:
    """Print what is in each directory as a table."""
    rows = []
    headings = ("server", "incarnation", "term", "last entry", "of term", "committed", "members")
    for _, each in found:
        if isinstance(each, Survey):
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
    """Return what there is to say of single directories, and of the clusters they belong to."""
    lines = []
    clusters: dict[str, list[str]] = {}
    for path, each in found:
        if isinstance(each, RaftError):
            lines.append(_error_line(path, each))
            continue
        if isinstance(each, Wreck):
            lines += left_of(path, each)
            continue
        clusters.setdefault(each.identity.cluster_id, []).append(each.identity.server_id)
        if each.is_pending:
            lines.append(f"{path}: a recovery was begun; the next start finishes it")
        if each.is_repairing:
            lines.append(
                f"{path}: the log was damaged, and lacks what it had up to entry {each.lost[1]} of "
                f"term {each.lost[0]}; until others send it, {each.identity.server_id} votes for "
                "nobody who lacks it too, and stands for no election"
            )
        if each.divergence is not None:
            lines.append(
                f"{path}: the state of this server has diverged, since entry "
                f"{each.divergence.index}; it does not serve"
            )
        for note in each.recoveries:
            at = moment(note.recovered_at)
            members = ", ".join(sorted(note.previous_configuration.ids))
            lines.append(
                f"{each.identity.server_id}: recovered {at} as cluster {note.cluster_id}, from "
                f"{note.previous_cluster_id} with {members}, by: {note.command}"
            )
    for cluster, servers in clusters.items():
        lines.append(f"Of cluster {cluster or 'without an id'}: {', '.join(servers)}")
    return lines


def _error_line(path: str, error: Exception) -> str:
    return f"raft: {error}" if os.path.abspath(path) in str(error) else f"raft: {path}: {error}"


def left_of(path: str, found: Wreck) -> list[str]:
    """Say what is left in a damaged directory, and whether the other servers can repair it."""
    id, salvaged = found.identity.server_id, found.salvaged
    good = ", ".join(f"{each.start} to {each.end - 1}" for each in salvaged.stretches)
    lines = [_error_line(path, found.error), f"{id}: good are entries {good or 'none'}."]
    if salvaged.last is not None:
        lines.append(
            f"{id}: its log went up to entry {salvaged.last[1]} of term {salvaged.last[0]}."
        )
    lines += [f"{id}: damaged is {damage}" for damage in salvaged.damages]
    if found.helpless:
        lines.append(f"{id}: {found.helpless}")
    else:
        lines.append(f"{id}: the others can repair it, with `repair = true` under [node].")
    return lines


def as_mapping(each: Found) -> dict[str, object]:
    """Return what is in a directory as plain values."""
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
