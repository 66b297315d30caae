"""Confirmation of destructive commands, and the check that they reach the intended cluster."""

from __future__ import annotations

import sys

import click

from raft.cli.cluster_options import Cluster, Command
from raft.cli.tables import printable
from raft.errors import BadConfiguration


def consent_options(command: Command) -> Command:
    """Add the options --yes and --cluster to a destructive command."""
    named = click.option(
        "--cluster",
        "name",
        metavar="NAME",
        help=(
            "Refuse unless the cluster has this name or id. Required with --yes when a context is "
            "in use."
        ),
    )
    return click.option("--yes", is_flag=True, help="Do not ask for confirmation.")(named(command))


def check_name(cluster: Cluster, yes: bool, name: str | None) -> str:
    """Verify that the endpoints reach the intended cluster, and return its name for the prompt.

    The current context may have been selected long ago in another shell, so a script that uses a
    context must name the cluster. The result is empty if neither a check nor a prompt is needed.
    """
    will_ask = not yes and sys.stdin.isatty()
    if name is None and not will_ask and not cluster.context:
        return ""
    with cluster.connect() as client:
        status = client.status()
        if status.get("role") == "diverged":
            status = client.leader_status()
    names = [printable(status[key]) for key in ("cluster", "cluster_id") if status.get(key)]
    found = names[0] if names else "without a name"
    if name is not None and name not in names:
        raise BadConfiguration(f"this is the cluster {found}, not {name}; nothing was done")
    if cluster.context and not will_ask and not (yes and name):
        raise BadConfiguration(
            f"the context {cluster.context} points to the cluster {found}; if you mean that one, "
            f"give --yes --cluster {found}"
        )
    return found


def ask(cluster: Cluster, yes: bool, name: str | None, request: str) -> None:
    """Check the cluster's name, and ask for confirmation if standard input is a terminal.

    With `yes` nothing is asked. Without a terminal, the command continues unconfirmed, unless
    `check_name` refuses. Declining raises `click.ClickException`.
    """
    found = check_name(cluster, yes, name)
    if (
        not yes
        and sys.stdin.isatty()
        and not click.confirm(f"Cluster {found}: {request}", err=True)
    ):
        raise click.ClickException("cancelled; nothing was done")
