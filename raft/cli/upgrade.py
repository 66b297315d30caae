"""raft upgrade: make an upgrade permanent."""

from __future__ import annotations

import click

from raft.cli import consent
from raft.cli.cluster_options import Cluster, cluster_options, wait_option
from raft.cli.json_output import tell

WAIT_SECONDS = 60.0


@click.group()
def upgrade() -> None:
    """Finish an upgrade of a cluster with `node.upgrades = "manual"`."""


@upgrade.command()
@consent.consent_options
@wait_option(WAIT_SECONDS, "How many seconds the switch may take.")
@cluster_options
def finalize(
    cluster: Cluster, as_json: bool, yes: bool, name: str | None, wait_seconds: float
) -> None:
    """Switch to the new version or schema that all members run.

    After this, the former release cannot start. Take a backup first.
    """
    consent.ask(cluster, yes, name, "finalize the upgrade? The former release cannot start then.")
    with cluster.connect() as client:
        switched = client.finalize_upgrade(wait_seconds)
    text = "The upgrade is final." if switched else "No upgrade is waiting; nothing was done."
    tell(as_json, text, switched=switched)
