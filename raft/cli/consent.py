"""Before an act that destroys something: is it meant, and is this the cluster that is meant?"""

from __future__ import annotations

import sys

import click

from raft.cli.cluster_options import Cluster, Command
from raft.cli.tables import harmless
from raft.errors import BadConfiguration


def consent_options(command: Command) -> Command:
    """Add the options that `check_name` and `ask` take."""
    named = click.option(
        "--cluster",
        "name",
        metavar="NAME",
        help="Refuse unless the cluster has this name or id. With a context, --yes needs it.",
    )
    return click.option("--yes", is_flag=True, help="Do not ask.")(named(command))


def check_name(cluster: Cluster, yes: bool, name: str | None) -> str:
    """Refuse to act on a cluster that may not be meant; return its name, if a person will be asked.

    A context is chosen elsewhere and long before, so a script must name the cluster then.
    """
    will_ask = not yes and sys.stdin.isatty()
    if name is None and not will_ask and not cluster.context:
        return ""
    with cluster.connect() as client:
        status = client.status()
    names = [harmless(status[key]) for key in ("cluster", "cluster_id") if status.get(key)]
    found = names[0] if names else "without a name"
    if name is not None and name not in names:
        raise BadConfiguration(f"this is the cluster {found}, not {name}; nothing is done")
    if cluster.context and not will_ask and not (yes and name):
        raise BadConfiguration(
            f"the context {cluster.context} leads to the cluster {found}; if you mean that one, "
            f"give --yes --cluster {found}"
        )
    return found


def ask(cluster: Cluster, yes: bool, name: str | None, request: str) -> None:
    """Check the name, and ask the person at the terminal if there is one."""
    found = check_name(cluster, yes, name)
    if (
        not yes
        and sys.stdin.isatty()
        and not click.confirm(f"Cluster {found}: {request}", err=True)
    ):
        raise click.ClickException("nothing is done")
