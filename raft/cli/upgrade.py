"""raft upgrade: make an upgrade permanent."""

from __future__ import annotations

import click

from raft.cli import consent
from raft.cli.cluster_options import Cluster, cluster_options, wait_option
from raft.cli.json_output import print_result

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

    Afterwards the previous release can no longer start, so take a backup first.
    """
    consent.ask(
        cluster, yes, name, "finalize the upgrade? The previous release will no longer start."
    )
    with cluster.connect() as client:
        switched = client.finalize_upgrade(wait_seconds)
    text = "The upgrade is final." if switched else "No upgrade is waiting; nothing was done."
    print_result(as_json, text, switched=switched)
