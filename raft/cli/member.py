"""raft member and raft join: list and change the members."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from attrs import evolve

from raft.cli import consent
from raft.cli.all_nodes import ask_all
from raft.cli.cluster_options import (
    DEFAULT_ENDPOINTS,
    NODE_FILE,
    Cluster,
    Expected,
    cluster_options,
    cluster_options_with,
    is_typed,
    run,
    wait_option,
)
from raft.cli.json_output import tell, to_json
from raft.cli.progress import progress
from raft.cli.tables import harmless, print_table
from raft.config import NodeConfig, read_config
from raft.config.addresses import refuse_everywhere
from raft.errors import (
    BadConfiguration,
    ConfigurationAbandoned,
    ConfigurationInProgress,
    NotFound,
    RaftError,
    Timeout,
)
from raft.transport.endpoints import parse_dial, readable

if TYPE_CHECKING:
    from raft.client import RaftClient

WAIT_SECONDS = 60.0
CONNECT_SECONDS = 3.0

Change = Callable[["RaftClient", float], Awaitable[None]]

_wait = wait_option(
    WAIT_SECONDS, "How many seconds the change may take; a new server has to catch up first."
)


@click.group()
def member() -> None:
    """Show and change the members of a running cluster."""


def changed(cluster: Cluster, change: Change, wait_seconds: float, newcomer: str = "") -> bool:
    """Carry out one change, and explain a failure.

    With a `newcomer`, see that the leader reaches it, and return whether it is a learner there.
    """

    async def work(client: RaftClient) -> int:
        try:
            await change(client, wait_seconds)
        except Timeout as error:
            if not error.appended:
                raise
            otherwise = f"{error} It may still go on: see raft member list."
            raise click.ClickException(await _describe_joining(client) or otherwise) from error
        except ConfigurationInProgress as error:
            if joining := await _describe_joining(client):
                raise click.ClickException(f"nothing is done, because {joining}") from error
            raise
        return 0

    try:
        with progress("Changing the members"):
            run(cluster, work)
    except ConfigurationAbandoned as error:
        hint = f"The leader's log says whether it could connect to {error.server}, and where."
        raise click.ClickException(f"{error} {hint}") from error
    return bool(newcomer) and _await_connection(cluster, newcomer)


async def _describe_joining(client: RaftClient) -> str:
    """Say which node the change in progress is waiting for; nothing if that is not known."""
    try:
        status: Any = await client.leader_status()
    except RaftError:
        return ""
    row = next((each for each in status["members"] if each["role"] == "joining"), None)
    if row is None:
        return ""
    if row["connected"]:
        return f"{row['id']} is still catching up, and joins after that: see raft member list."
    return (
        f"{row['id']} has not joined yet: the leader has no connection with it at "
        f"{readable(row['peer_address'])} ({row.get('refusal') or 'nothing answers there'}). "
        "Start it at that address. If it stays silent, the leader cancels the change by itself."
    )


def _await_connection(cluster: Cluster, id: str) -> bool:
    """Return whether a member is a learner; raise unless the leader reaches it.

    Adding a listed member changes nothing, so a change that has succeeded does not show that.
    """
    deadline = time.monotonic() + CONNECT_SECONDS
    with cluster.connect() as client:
        while True:
            status: Any = client.leader_status()
            row: Any = next((each for each in status["members"] if each["id"] == id), {})
            if row.get("connected"):
                return row.get("voter") is False
            if row.get("refusal") or time.monotonic() >= deadline:
                break
            time.sleep(0.2)
    cause = row.get("refusal") or f"no answer at {readable(row.get('peer_address', ''))}"
    raise click.ClickException(
        f"{id} is listed as a member, but the leader has no connection with it ({cause}). If it "
        f"has lost its data, run `raft member remove {id}` first, and then add it again. If it is "
        "only stopped, start it."
    )


def _check_move(cluster: Cluster, id: str, clients: str) -> None:
    """Warn unless the member answers at its new address. It may be started there afterwards."""
    (row,) = ask_all(cluster, {clients: id})
    if row.status is None or row.id != id:
        cause = row.error or f"that is {row.id}"
        said = f"{id} does not answer there yet ({cause}). Start it with these addresses."
        click.echo(harmless(said), err=True)


def fields(id: str, peers: str, clients: str) -> dict[str, object]:
    """Return a member as the client takes it.

    Raises:
        BadConfiguration: nobody could reach it at an address.
    """
    for address in (peers, clients):
        try:
            refuse_everywhere(parse_dial(address))
        except ValueError as error:
            raise BadConfiguration(f"{address}: {error}") from error
    return {"id": id, "peer_address": peers, "client_address": clients}


def _change(
    name: str, *parameters: str, told: str, asks: str = ""
) -> Callable[[Any], click.Command]:
    """Make a subcommand of `raft member` that carries out one change, after it `asks`."""

    def made(function: Callable[..., Change]) -> click.Command:
        def called(cluster: Cluster, as_json: bool, wait_seconds: float, **given: Any) -> None:
            if asks:
                consent.ask(cluster, given.pop("yes"), given.pop("name"), asks.format(**given))
            newcomer = given["id"] if name not in ("remove", "move") else ""
            changed(cluster, function(**given), wait_seconds, newcomer)
            tell(as_json, told.format(**given), change=name, id=given["id"])
            if name == "move":
                _check_move(cluster, given["id"], given["clients"])

        called.__doc__ = function.__doc__
        command: Any = cluster_options(_wait(consent.consent_options(called) if asks else called))
        for parameter in reversed(parameters):
            command = click.argument(parameter)(command)
        subcommand = click.command(name)(command)
        member.add_command(subcommand)
        return subcommand

    return made


@_change("add", "id", "peers", "clients", told="{id} is a voter of the cluster.")
def add(id: str, peers: str, clients: str) -> Change:
    """Add a running node as a voter.

    PEERS and CLIENTS are the addresses of the node ID. It catches up as a learner first. If it does
    not, nothing changes.
    """
    return lambda client, seconds: client.add(fields(id, peers, clients), seconds)


@_change("add-learner", "id", "peers", "clients", told="{id} is a learner of the cluster.")
def add_learner(id: str, peers: str, clients: str) -> Change:
    """Add a running node that does not vote.

    PEERS and CLIENTS are the addresses of the node ID. It gets the log, and answers reads.
    """
    return lambda client, seconds: client.add_learner(fields(id, peers, clients), seconds)


@_change("promote", "id", told="{id} is a voter of the cluster.")
def promote(id: str) -> Change:
    """Let the learner ID vote, once it has caught up."""
    return lambda client, seconds: client.promote(id, seconds)


@_change(
    "remove",
    "id",
    told="{id} is removed from the cluster; stop it if it runs.",
    asks="remove {id}?",
)
def remove(id: str) -> Change:
    """Remove the node ID, dead or alive."""
    return lambda client, seconds: client.remove(id, seconds)


@_change(
    "replace",
    "old",
    "id",
    "peers",
    "clients",
    told="{id} has taken the place of {old}; stop {old}.",
    asks="remove {old} for {id}?",
)
def replace(old: str, id: str, peers: str, clients: str) -> Change:
    """Replace a member by a running node.

    The node ID, at the addresses PEERS and CLIENTS, joins, and OLD is removed in the same step.
    """
    return lambda client, seconds: client.replace(old, fields(id, peers, clients), seconds)


@_change(
    "move",
    "id",
    "peers",
    "clients",
    told="{id} is to be reached at {peers}, for clients at {clients}.",
)
def move(id: str, peers: str, clients: str) -> Change:
    """Change the addresses of a member.

    The node ID should listen at PEERS and CLIENTS already, or be started with these addresses now.
    """

    async def change(client: RaftClient, seconds: float) -> None:
        told: Any = await client.leader_status()
        known = {row["id"]: row["voter"] for row in told["members"]}
        if id not in known:
            raise NotFound(f"no member is called {id!r}; members are {', '.join(known)}")
        moved = {**fields(id, peers, clients), "voter": known[id]}
        index = told["configuration_index"]
        await client.set_configuration([moved], seconds, expected_index=index)

    return change


@member.command("list")
@cluster_options
def list_(cluster: Cluster, as_json: bool) -> None:
    """List the members as the leader knows them."""
    with cluster.connect() as client:
        told: dict[str, Any] = client.leader_status()
    if as_json:
        keys = ("leader", "configuration_index", "joint", "target", "members")
        click.echo(to_json({key: told.get(key) for key in keys}, indent=2))
        return
    listed = told.get("members") or ()
    rows = [
        (
            row["id"],
            f"{row['role']}, leads" if row["id"] == told["leader"] else row["role"],
            "yes" if row["connected"] else "no",
            *(readable(row["peer_address"]), readable(row["client_address"])),
        )
        for row in listed
    ]
    colours = [None if row["connected"] else "red" for row in listed]
    print_table(("member", "role", "connected", "peers", "clients"), rows, colours)


members = click.Command("members", params=list_.params, callback=list_.callback, help=list_.help)

_own_file = click.option(
    "-c",
    "--config",
    "path",
    type=NODE_FILE,
    required=True,
    help="The new node's file, without [[members]].",
)


@click.command()
@cluster_options_with("--to", config=_own_file)
@click.option("--learner", is_flag=True, help="Never let it vote.")
@click.option("--replace", "old", metavar="ID", help="Remove this member in the same step.")
@consent.consent_options
@_wait
def join(
    cluster: Cluster,
    as_json: bool,
    path: Path,
    learner: bool,
    old: str | None,
    yes: bool,
    name: str | None,
    wait_seconds: float,
) -> None:
    """Let the node of CONFIG join a running cluster, through any of its members.

    Start it first, with `twistd raft --config CONFIG`: it waits to be added. Its id and
    addresses come from its file. No other file changes.
    """
    if learner and old:
        raise click.UsageError("--learner and --replace exclude each other")
    if cluster.endpoints is DEFAULT_ENDPOINTS:
        raise click.UsageError("name a member of the cluster: give --endpoint, or use a context")
    node = read_config(path)
    newcomer = newcomer_of(node)
    if node.listen.allow_plaintext:
        cluster = evolve(cluster, allow_plaintext=True)
    if node.credentials and not (cluster.tls or cluster.allow_plaintext):
        raise click.UsageError(
            f"{path} uses TLS, and only an admin can add a node: give --certificate with an "
            "admin's certificate, such as admin.pem"
        )
    if not (is_typed("endpoints") or is_typed("context")):
        # The file is all that was typed, so a variable or the current context must agree with it.
        evolve(cluster, expected=Expected(path, node.node.cluster)).verified()
    if old:
        consent.ask(cluster, yes, name, f"remove {old} for {node.node.id}?")
    elif name is not None:
        consent.check_name(cluster, True, name)

    async def change(client: RaftClient, seconds: float) -> None:
        if learner:
            await client.add_learner(newcomer, seconds)
        elif old:
            await client.replace(old, newcomer, seconds)
        else:
            await client.add(newcomer, seconds)

    # The node that replaces a learner is a learner too.
    is_learner = changed(cluster, change, wait_seconds, node.node.id)
    role = "learner" if learner or is_learner else "voter"
    tell(as_json, f"{node.node.id} is a {role} of the cluster.", change="join", id=node.node.id)


def newcomer_of(node: NodeConfig) -> dict[str, object]:
    """Return what a node's file says of it as a member.

    Raises:
        BadConfiguration: with those members the node would found a cluster of its own.
    """
    if node.members:
        raise BadConfiguration(
            f"{node.path}: [[members]]: a node that joins has none, or it would found a cluster "
            "with them; remove them, and start the node with an empty data directory"
        )
    return fields(node.node.id, node.advertise.peers, node.advertise.clients)
