"""raft upgrade: make an upgrade permanent."""

# The format of the status forces the names of some keys of a `Durable` class here.

from __future__ import annotations

from contextlib import suppress
from typing import Any

import click

from raft.cli import consent
from raft.cli.cluster_options import Cluster, cluster_options, wait_option
from raft.cli.json_output import print_result
from raft.cli.tables import say
from raft.cli.waiting import waiting
from raft.errors import RaftError
from raft.internal_interfaces import describe_changes

WAIT_SECONDS = 60.0


@click.group()
def upgrade() -> None:
    """Finish an upgrade of a cluster with `node.upgrades = "manual"`."""


@upgrade.command()
@consent.consent_options
@wait_option(WAIT_SECONDS, "Seconds to wait for the switch.")
@cluster_options
def finalize(
    cluster: Cluster, as_json: bool, yes: bool, name: str | None, wait_seconds: float
) -> None:
    """Switch to the new state machine version or schema that all members support.

    Afterwards the previous release can no longer start, so take a backup first. If a node has
    rehearsed a migration, this first shows how many rows that changes in each field.
    """
    changes = _rehearsal_changes(cluster)
    if changes and not as_json:
        say(f"In its rehearsal, the migration {describe_changes(changes.items())}.")
    consent.ask(
        cluster, yes, name, "finalize the upgrade? The previous release will no longer start."
    )
    with cluster.connect() as client, waiting("the switch", wait_seconds, cluster):
        switched = client.finalize_upgrade(wait_seconds)
    text = "The upgrade is final." if switched else "No upgrade is waiting; nothing was done."
    print_result(
        as_json, text, switched=switched, **({"rehearsal_changes": changes} if changes else {})
    )


def _rehearsal_changes(cluster: Cluster) -> dict[str, int]:
    """Return the counts of a member's dry run. The switch itself waits if there is no leader."""
    members: Any = []
    with suppress(RaftError), cluster.connect() as client:
        members = client.leader_status().get("members", [])
    return next(filter(None, (each.get("rehearsal_changes") for each in members)), {})
