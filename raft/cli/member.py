"""raft member and raft join: list and change the members."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any

import click
from attrs import evolve

from raft.cli import consent
from raft.cli.all_nodes import ask_all
from raft.cli.can_stop import can_stop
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
from raft.cli.json_output import print_result, to_json
from raft.cli.progress import progress
from raft.cli.tables import print_table, printable
from raft.cli.waiting import waiting
from raft.config import NodeConfig
from raft.config.addresses import refuse_everywhere
from raft.config.parsing import read_tables
from raft.errors import (
    BadConfiguration,
    ConfigurationAbandoned,
    ConfigurationInProgress,
    NotFound,
    OutcomeUnknown,
    RaftError,
    Refused,
    Superseded,
    Timeout,
)
from raft.ops.status.member import GONE
from raft.transport.endpoints import is_same, parse_dial, readable
from raft.transport.rejections import OTHER_INCARNATION, RejectionKind

if TYPE_CHECKING:
    from raft.client import RaftClient

WAIT_SECONDS = 60.0
CONNECT_SECONDS = 3.0
POLL_SECONDS = 0.5
MOST_REPEATS = 5

Change = Callable[["RaftClient", float], Awaitable[None]]

_wait = wait_option(
    WAIT_SECONDS,
    "Seconds to wait for the change. Unless this is given, the wait goes on while a new voter is "
    "catching up. Without a new node, --timeout limits the wait too.",
)


@click.group()
def member() -> None:
    """Show and change the members of a running cluster."""


member.add_command(can_stop)


def changed(
    cluster: Cluster,
    change: Change,
    wait_seconds: float,
    newcomer: str = "",
    old: str = "",
    as_learner: bool = False,
) -> bool:
    """Carry out one membership change; raise an error with advice if it fails.

    Without `newcomer` the result is always False.

    If `newcomer` is the id of an added node, verify that the leader is connected to it, and return
    whether it is a learner. `old` is the member that it replaces. If the same change is in progress
    already, wait for that.
    """
    is_limited, deadline = is_typed("wait_seconds"), time.monotonic() + wait_seconds
    endpoints = list(cluster.endpoints)

    async def work(client: RaftClient) -> int:
        """Return 1 if the newcomer is still catching up, and 0 if the change is complete."""
        try:
            await (_repeated(change) if newcomer else change)(client, wait_seconds)
        except Timeout as error:
            if not error.appended:
                raise
            if not is_limited and (await _joining(client)).get("id") == newcomer:
                endpoints.extend(await _client_addresses(client, cluster))
                return 1
            otherwise = f"{error} The change may still be in progress: see raft member list."
            raise click.ClickException(await _describe_joining(client) or otherwise) from error
        except (ConfigurationInProgress, BadConfiguration) as error:
            # A member that is replacing itself is refused as one that has its data.
            is_busy = isinstance(error, ConfigurationInProgress)
            may_wait = newcomer and not as_learner and (is_busy or old == newcomer)
            if may_wait and await _is_under_way(client, newcomer, old):
                endpoints.extend(await _client_addresses(client, cluster))
                return 1
            if is_busy and (joining := await _describe_joining(client)):
                raise click.ClickException(f"nothing was done, because {joining}") from error
            raise
        return 0

    try:
        with progress("Changing the members"):
            what = f"{newcomer} to connect and catch up" if newcomer else "the change"
            with waiting(what, wait_seconds, cluster):
                is_catching_up = run(cluster, work)
            if is_catching_up:
                cluster = evolve(cluster, endpoints=tuple(dict.fromkeys(endpoints)))
                _await_vote(cluster, newcomer, wait_seconds, deadline if is_limited else math.inf)
    except ConfigurationAbandoned as error:
        raise click.ClickException(f"{error} {_hint(error)}") from error
    return bool(newcomer) and _await_connection(cluster, newcomer)


def _hint(error: ConfigurationAbandoned) -> str:
    # After a colon comes the node's own error.
    if "reachable" in error.reason.partition(":")[0]:
        return (
            f"The leader's log shows whether it could connect to {error.server}, and at which "
            "address, or why it refused that node, as it does an old copy of a data directory."
        )
    return f"The voters are unchanged. Try again once that is corrected on {error.server}."


def _repeated(change: Change) -> Change:
    """Return `change`, sent again if its leader is lost. Adding a node twice does no harm."""

    async def repeated(client: RaftClient, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        for _ in range(MOST_REPEATS):
            with suppress(OutcomeUnknown, Superseded):
                return await change(client, seconds)
            seconds = max(POLL_SECONDS, deadline - time.monotonic())
        return await change(client, seconds)

    return repeated


async def _is_under_way(client: RaftClient, newcomer: str, old: str) -> bool:
    """Return whether the leader is giving `newcomer` a vote in place of `old`, or has done so."""
    try:
        status: Any = await client.leader_status()
    except RaftError:
        return False
    roles = {each["id"]: each["role"] for each in status["members"]}
    if old == newcomer:
        return roles.get(newcomer) == "joining"
    return roles.get(newcomer) in ("joining", "voter") and old not in (status["target"] or roles)


async def _client_addresses(client: RaftClient, cluster: Cluster) -> list[str]:
    """Return those of all members, since the only given endpoint may be a leader that is lost."""
    with suppress(RaftError):
        status: Any = await client.leader_status()
        found = (each["client_address"] for each in status["members"] if each.get("client_address"))
        may_leave_host = cluster.tls is not None or cluster.allow_plaintext
        return [each for each in found if may_leave_host or parse_dial(each).is_private]
    return []


async def _joining(client: RaftClient) -> dict[str, Any]:
    """Return the member for which a membership change is waiting; empty if that is not known."""
    try:
        status: Any = await client.leader_status()
    except RaftError:
        return {}
    return next((each for each in status["members"] if each["role"] == "joining"), {})


def _await_vote(cluster: Cluster, id: str, wait_seconds: float, limit: float) -> None:
    """Wait until the joining node `id` votes. The leader ends a join that makes no progress.

    Raises:
        click.ClickException: the join was cancelled, no leader has shown it for `wait_seconds`, or
            the monotonic clock has reached `limit`.
    """
    message = f"{id} is still catching up. To cancel the change, stop that node."
    click.echo(printable(message), err=True)
    deadline = time.monotonic() + wait_seconds
    with cluster.connect() as client:
        while time.monotonic() < min(deadline, limit):
            time.sleep(POLL_SECONDS)
            try:
                status: Any = client.leader_status()
            except RaftError:
                # The leader may be in a slow call itself, or be replaced.
                continue
            role = next((each["role"] for each in status["members"] if each["id"] == id), "")
            if role == "joining":
                deadline = time.monotonic() + wait_seconds
            elif not status["target"] and status["commit_index"] >= status["configuration_index"]:
                if role == "voter":
                    return
                raise click.ClickException(
                    f"the leader has cancelled the change, so {id} is not a voter. The logs of "
                    f"{status['id']} and {id} say why; try again once that is corrected."
                )
    raise click.ClickException("The change may still be in progress: see raft member list.")


async def _describe_joining(client: RaftClient) -> str:
    """Describe the node for which a membership change is waiting; return "" if it is not known."""
    if not (row := await _joining(client)):
        return ""
    if row["connected"]:
        return f"{row['id']} is still catching up, and will join afterwards: see raft member list."
    return (
        f"{row['id']} has not joined yet: the leader has no connection with it at "
        f"{readable(row['peer_address'])} ({row.get('refusal') or 'nothing answers there'}). "
        "Start it at that address. If it stays unreachable, the leader cancels the change "
        "automatically."
    )


def _await_connection(cluster: Cluster, id: str) -> bool:
    """Wait until the leader is connected to the member `id`, and return whether it is a learner.

    Adding a node that is already a member succeeds without any change, so a successful change does
    not prove that the node is reachable.

    Raises:
        click.ClickException: the leader has no connection to the member.
    """
    deadline = time.monotonic() + CONNECT_SECONDS
    with cluster.connect() as client:
        while True:
            status: Any = client.leader_status()
            row: Any = next((each for each in status["members"] if each["id"] == id), {})
            if row.get("connected"):
                if row.get("voter"):
                    _name_absent_voters(status["members"])
                return row.get("voter") is False
            if row.get("refusal") or time.monotonic() >= deadline:
                break
            time.sleep(0.2)
    if row.get("refusal_kind") == RejectionKind.UNENCRYPTED:
        raise click.ClickException(f"{id} is listed as a member, but is {row['refusal']}.")
    cause = row.get("refusal") or f"no answer at {readable(row.get('peer_address', ''))}"
    raise click.ClickException(
        f"{id} is listed as a member, but the leader has no connection with it ({cause}). If it "
        f"has lost its data, run `raft member remove {id}` first, and then add it again. If it is "
        "only stopped, start it."
    )


def _name_absent_voters(members: list[dict[str, Any]]) -> None:
    """Warn of each voter that is down, which a new voter may have been meant to replace."""
    for row in members:
        if row.get("voter") and (row.get("state") in GONE or not row["connected"]):
            message = (
                f"The voter {row['id']} is down, and still counts for the size of a majority. If "
                f"it is permanently gone, remove it now: raft member remove {quote(row['id'])}"
            )
            click.echo(printable(message), err=True)


def _check_move(cluster: Cluster, id: str, clients: str) -> None:
    """Warn unless the member answers at its new address. It may be started there afterwards."""
    (row,) = ask_all(cluster, {clients: id})
    if row.status is None or row.id != id:
        cause = row.error or f"the node there is {row.id}"
        message = (
            f"{id} does not answer at its new address yet ({cause}). Start it with these addresses."
        )
        click.echo(printable(message), err=True)


def fields(id: str, peers: str, clients: str) -> dict[str, object]:
    """Return a member in the form that the client's membership methods accept.

    Raises:
        BadConfiguration: an address is invalid, or is a wildcard that cannot be connected to.
    """
    for address in (peers, clients):
        try:
            refuse_everywhere(parse_dial(address))
        except ValueError as error:
            raise BadConfiguration(f"{address}: {error}") from error
    return {"id": id, "peer_address": peers, "client_address": clients}


def _change(
    name: str, *parameters: str, success: str, asks: str = ""
) -> Callable[[Any], click.Command]:
    """Return a decorator that makes a `raft member` subcommand for one membership change.

    `success` is printed at the end, and `asks` is the confirmation prompt, if there is one. Both
    are formatted with the command's arguments.
    """

    def made(function: Callable[..., Change]) -> click.Command:
        def called(cluster: Cluster, as_json: bool, wait_seconds: float, **given: Any) -> None:
            if asks:
                consent.ask(cluster, given.pop("yes"), given.pop("name"), asks.format(**given))
            newcomer = given["id"] if name not in ("remove", "move", "demote") else ""
            if not newcomer and is_typed("timeout_seconds") and not is_typed("wait_seconds"):
                wait_seconds = cluster.timeout_seconds
            old, as_learner = given.get("old", ""), name == "add-learner"
            changed(cluster, function(**given), wait_seconds, newcomer, old, as_learner)
            text = "{id} has joined again." if given.get("old") == given["id"] else success
            print_result(as_json, text.format(**given), change=name, id=given["id"])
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


@_change("add", "id", "peers", "clients", success="{id} is a voter of the cluster.")
def add(id: str, peers: str, clients: str) -> Change:
    """Add a running node as a voter.

    PEERS and CLIENTS are the peer and client addresses of the node ID. The node first catches up as
    a learner. If it fails to catch up or to apply the log, it is removed again, or stays a
    learner if the log was compacted meanwhile.
    """
    return lambda client, seconds: client.add(fields(id, peers, clients), seconds)


@_change("add-learner", "id", "peers", "clients", success="{id} is a learner of the cluster.")
def add_learner(id: str, peers: str, clients: str) -> Change:
    """Add a running node as a learner, which does not vote.

    PEERS and CLIENTS are the peer and client addresses of the node ID. A learner replicates the log
    and serves reads.
    """
    return lambda client, seconds: client.add_learner(fields(id, peers, clients), seconds)


@_change("promote", "id", success="{id} is a voter of the cluster.")
def promote(id: str) -> Change:
    """Make the learner ID a voter, once it has caught up."""
    return lambda client, seconds: client.promote(id, seconds)


@_change("demote", "id", success="{id} is a learner of the cluster.")
def demote(id: str) -> Change:
    """Make the voter ID a learner, which keeps its data and does not vote.

    A leader first transfers the leadership.
    """
    return _updated({"id": id, "voter": False})


@_change(
    "remove",
    "id",
    success="{id} was removed from the cluster; stop it if it is still running.",
    asks="remove {id}?",
)
def remove(id: str) -> Change:
    """Remove the node ID, whether it is running or not."""
    return lambda client, seconds: client.remove(id, seconds)


@_change(
    "replace",
    "old",
    "id",
    "peers",
    "clients",
    success="{id} has replaced {old}; stop {old}.",
    asks="replace {old} with {id}?",
)
def replace(old: str, id: str, peers: str, clients: str) -> Change:
    """Replace a member with a running node.

    The node ID, with the peer address PEERS and the client address CLIENTS, is added, and OLD is
    removed in the same membership change. If ID is OLD, a member that has lost its data and runs
    with an empty directory is removed, and then added again.
    """
    return lambda client, seconds: _replace_once(client, old, fields(id, peers, clients), seconds)


async def _replace(client: RaftClient, old: str, new: dict[str, object], seconds: float) -> None:
    """Replace the member `old`. Under the same id, that takes two changes [RULES M7]."""
    if new["id"] != old:
        return await client.replace(old, new, seconds)
    status: Any = await client.leader_status()
    for each in status["members"]:
        for key in ("peer_address", "client_address"):
            if each["id"] != old and each[key] and is_same(each[key], str(new[key])):
                raise BadConfiguration(f"{new[key]} belongs to {each['id']}; give that of {old}")
    # There is no row if an earlier attempt has ended between the two changes.
    row = next((each for each in status["members"] if each["id"] == old), None)
    if row is not None:
        if row.get("stale_node") != old:
            state = "has its data" if row["connected"] else "is not connected with the leader"
            raise BadConfiguration(
                f"{old} {state}, so nothing was done. A member can replace itself only while it "
                "runs with an empty data directory; see `raft status`"
            )
        if OTHER_INCARNATION not in row["refusal"]:
            raise BadConfiguration(
                f"{old} still runs with its former data directory, or with a copy of that, so "
                "nothing was done. Stop it, move that directory away, start it without "
                "[[members]], and run this again"
            )
        if not status["writes_work"]:
            # The removal would stay in the log, and take effect when nobody waits to add the node.
            raise Refused(
                "nothing was done, because the cluster cannot store a change now. Make writes "
                "work first, as `raft status` advises, and run this again"
            )
        with _step(f"The removal of {old} may still take effect, and {old} was not added yet"):
            await client.remove(old, seconds)
    with _step(f"{old} was removed, and was not added yet", is_last=True):
        await (client.add if row is None or row["voter"] else client.add_learner)(new, seconds)
    return None


@contextmanager
def _step(state: str, is_last: bool = False) -> Iterator[None]:
    """If a step of a replacement under the same id does not end, say which steps are done."""
    try:
        yield
    except (Timeout, ConfigurationAbandoned) as error:
        if is_last and isinstance(error, Timeout) and error.appended:
            # The leader finishes this step by itself, and `changed` waits for it.
            raise
        raise click.ClickException(f"{error} {state}. Run this command again to finish.") from error


@_change(
    "move",
    "id",
    "peers",
    "clients",
    success="{id} now has the peer address {peers} and the client address {clients}.",
)
def move(id: str, peers: str, clients: str) -> Change:
    """Change the addresses of a member.

    The node ID should already listen at the peer address PEERS and the client address CLIENTS.
    Otherwise, restart it with these addresses right afterwards.
    """
    return _updated(fields(id, peers, clients))


def _updated(given: dict[str, Any]) -> Change:
    """Return the change that sets the `given` fields of an existing member, and keeps the rest."""

    async def change(client: RaftClient, seconds: float) -> None:
        status: Any = await client.leader_status()
        known = {row["id"]: row["voter"] for row in status["members"]}
        if (id := given["id"]) not in known:
            raise NotFound(f"no member is called {id!r}; members are {', '.join(known)}")
        index = status["configuration_index"]
        await client.set_configuration(
            [{"voter": known[id], **given}], seconds, expected_index=index
        )

    return change


@member.command("list")
@cluster_options
def list_(cluster: Cluster, as_json: bool) -> None:
    """List the members as the leader knows them."""
    with cluster.connect() as client:
        status: dict[str, Any] = client.leader_status()
    if as_json:
        keys = ("leader", "configuration_index", "joint", "target", "members")
        click.echo(to_json({key: status.get(key) for key in keys}, indent=2))
        return
    listed = status.get("members") or ()
    rows = [
        (
            row["id"],
            f"{row['role']}, leader" if row["id"] == status["leader"] else row["role"],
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
    help="The new node's configuration file, which must have no [[members]].",
)


@click.command()
@cluster_options_with("--to", config=_own_file)
@click.option("--learner", is_flag=True, help="Add the node as a learner, which does not vote.")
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
    """Add the node that --config describes to a running cluster, through any member.

    Start the node first with `twistd raft --config FILE`; it then waits to be added. Its id and
    addresses are read from that file. The other nodes' files need no change. The command waits
    through a change of the leader, and if you repeat it, it waits for the join that is in progress.
    """
    if learner and old:
        raise click.UsageError("give --learner or --replace, not both")
    node = read_tables(path)
    newcomer = newcomer_of(node)
    cluster = cluster_to_join(cluster, node)
    if old:
        consent.ask(cluster, yes, name, f"replace {old} with {node.node.id}?")
    elif name is not None:
        consent.check_name(cluster, True, name)

    async def change(client: RaftClient, seconds: float) -> None:
        if learner:
            await client.add_learner(newcomer, seconds)
        elif old:
            await _replace_once(client, old, newcomer, seconds)
        else:
            await client.add(newcomer, seconds)

    # The node that replaces a learner is a learner too.
    is_learner = changed(cluster, change, wait_seconds, node.node.id, old or "", learner)
    role = "learner" if learner or is_learner else "voter"
    print_result(
        as_json, f"{node.node.id} is a {role} of the cluster.", change="join", id=node.node.id
    )


def cluster_to_join(cluster: Cluster, node: NodeConfig) -> Cluster:
    """Return how to reach the cluster of `node`, after checking that the options can add it."""
    if cluster.endpoints is DEFAULT_ENDPOINTS:
        raise click.UsageError("name a member of the cluster: give --endpoint, or use a context")
    if node.listen.allow_plaintext:
        cluster = evolve(cluster, allow_plaintext=True)
    if node.credentials and not (cluster.tls or cluster.allow_plaintext):
        raise click.UsageError(
            f"{node.path} uses TLS, and only an admin can add a node: give --certificate with an "
            "admin's certificate, such as admin.pem. Or run `raft member add` on a member's host "
            "or pod, with that member's --config"
        )
    evolve(cluster, expected=Expected(node.path, node.node.cluster)).verified()
    return cluster


async def _replace_once(
    client: RaftClient, old: str, new: dict[str, object], seconds: float
) -> None:
    """Replace the member `old`, unless an earlier run of the command has done that."""
    try:
        await _replace(client, old, new, seconds)
    except (NotFound, BadConfiguration):
        if not _has_replaced(await client.leader_status(), old, new):
            raise
        note = f"raft: nothing was done, because {new['id']} is a member already"
        rest = "with its present data" if old == new["id"] else f"and {old} is not"
        click.echo(printable(f"{note}, {rest}."), err=True)


def _has_replaced(status: Any, old: str, new: dict[str, object]) -> bool:
    """Return whether the leader's `status` shows what a successful replacement leaves."""
    rows = {each["id"]: each for each in status["members"]}
    row = rows.pop(new["id"], None)
    if row is None or old in rows or row["role"] == "joining" or not row["connected"]:
        return False
    # A member with a problem may be one whose directory the operator has forgotten to empty.
    if old == new["id"] and any(each["node"] == old for each in status["problems"]):
        return False
    return all(is_same(row[key], str(new[key])) for key in ("peer_address", "client_address"))


def newcomer_of(node: NodeConfig) -> dict[str, object]:
    """Return the member fields for the joining node that `node` configures.

    Raises:
        BadConfiguration: the file lists members, so the node would bootstrap its own cluster.
    """
    if node.members:
        raise BadConfiguration(
            f"{node.path}: [[members]]: a joining node must list no members, or it would "
            "bootstrap a new cluster with them; remove them, and start the node with an empty "
            "data directory"
        )
    return fields(node.node.id, node.advertise.peers, node.advertise.clients)
