"""raft coordination and raft watch: inspect and administer the coordination state machine."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final, cast

import click

from raft import blocking
from raft.blocking import BlockingClient
from raft.cli.cluster_options import (
    Cluster,
    cluster_options,
    cluster_options_with,
    interruptible,
    is_typed,
)
from raft.cli.consent import ask, consent_options
from raft.cli.json_output import moment, print_result, to_json
from raft.cli.key_machines import needing_upgrade, usage_of
from raft.cli.pipes import while_output_is_read
from raft.cli.tables import print_table, printable
from raft.errors import CommandError, HistoryGone, RaftError, Timeout

PAGE: Final = 1000
GAP: Final = 4
NUMBER: Final = click.IntRange(0, (1 << 63) - 1)


def coordination_of(cluster: Cluster) -> blocking.BlockingCoordination:
    """Return a new blocking client for locks and watches, which the caller must close."""
    options = cluster.client_options() | {"sessions": True}
    return blocking.BlockingCoordination(cluster.endpoints, **options)


@contextmanager
def connect(cluster: Cluster, **options: Any) -> Iterator[BlockingClient]:
    """Yield a client of a cluster that has the coordination machine."""
    with cluster.connect(**options) as client:
        if usage_of(client) is None:
            raise click.ClickException(
                'this needs a new cluster with machine = "coordination", or a cluster with a '
                "Durable class"
            )
        yield client


@click.command()
@click.argument("key")
@click.option("--after", type=NUMBER, metavar="REVISION", help="Resume after this revision.")
@click.option(
    "--reload", is_flag=True, help="Print all keys at the start, and again after missed changes."
)
@cluster_options_with(
    verifies=False,
    timeout_help="Give up if the cluster does not answer within this many seconds at the start. "
    "By default, or with only the variable set, keep trying.",
)
def watch(cluster: Cluster, as_json: bool, key: str, after: int | None, reload: bool) -> int:
    """Print a line of JSON for each revision that changes KEY, until Ctrl-C.

    A KEY that is empty or ends in / is a directory. The command also stops when the program that
    reads its output exits. The exit code is 4 if changes were missed.
    """
    from raft.coordination import GONE

    del as_json
    with while_output_is_read():
        _await_cluster(cluster, gives_up=is_typed("timeout_seconds"))
    with interruptible(), coordination_of(cluster) as client, while_output_is_read():
        try:
            for change in client.watch(key, after=after, reload=reload):
                stored = {name: value for name, value in change.items if value is not GONE}
                gone = [name for name, value in change.items if value is GONE]
                line = {"revision": change.revision, "set": stored, "deleted": gone}
                click.echo(to_json(line | {"reset": change.reset}))
        except HistoryGone as error:
            click.echo(
                f"raft: changes up to revision {error.oldest} are no longer available, or the "
                "cluster has begun anew; use --reload",
                err=True,
            )
    return GAP


def _await_cluster(cluster: Cluster, gives_up: bool) -> None:
    """Wait until the cluster answers, since a pipe would hide the exit code of a failed start."""
    is_reported = False
    while True:
        try:
            with connect(cluster):
                break
        except Timeout as error:
            if gives_up:
                raise
            if not is_reported:
                click.echo(printable(f"raft: {error} Still waiting for the cluster."), err=True)
            is_reported = True
    cluster.verified()


@click.group()
def coordination() -> None:
    """List leases, locks, queues and timers; revoke leases and handle failed items."""


def _list(
    cluster: Cluster,
    as_json: bool,
    query: list[str],
    columns: str,
    shaped: Callable[[list[Any]], list[Any]] = list,
) -> None:
    rows = list[Any]()
    with connect(cluster) as client:
        page: Any = client.read([*query, PAGE])
        while page:
            rows += map(shaped, page)
            page = client.read([*query, PAGE, rows[-1][0]])
    _print_rows(as_json, columns.split(), rows)


def _print_rows(as_json: bool, heads: list[str], rows: list[Any]) -> None:
    if as_json:
        click.echo(to_json([dict(zip(heads, row, strict=False)) for row in rows], indent=2))
    else:
        print_table(heads, [list(map(_cell, heads, row)) for row in rows])


def _cell(head: str, value: Any) -> object:
    if value is None:
        return ""
    if head in ("next", "last"):
        return moment(int(value))
    # Names come from clients, so control characters in them must be escaped.
    is_plain = type(value) is int or (type(value) is str and value.isprintable())
    return value if is_plain else to_json(value)


@coordination.command()
@cluster_options
def leases(cluster: Cluster, as_json: bool) -> None:
    """List the leases, with the host and process of each owner."""
    _list(cluster, as_json, ["leases"], "lease owner ttl left owned revoked")


@coordination.command()
@cluster_options
def locks(cluster: Cluster, as_json: bool) -> None:
    """List the locks, with the fencing tokens and leases of their holders."""
    _list(cluster, as_json, ["locks"], "name size tokens leases waiting")


@coordination.command()
@cluster_options
def queues(cluster: Cluster, as_json: bool) -> None:
    """Show the number of jobs and idle workers of each queue.

    With --json, `ready` counts the waiting jobs, `given` the running ones, and `waiting` the idle
    workers.
    """
    keys = "name ready delayed given failed waiting"
    heads = "name waiting delayed running failed idle-workers"
    _list(cluster, as_json, ["queues"], keys if as_json else heads)


@coordination.command()
@click.argument("queue")
@click.option(
    "--waiting", is_flag=True, help="List those that wait for another attempt, with seconds left."
)
@cluster_options
def failed(cluster: Cluster, as_json: bool, queue: str, waiting: bool) -> None:
    """List the items of QUEUE without attempts left, each with its last error."""
    rows, after, options = list[Any](), 0, [True] * (1 + waiting)
    with connect(cluster) as client, needing_upgrade("--waiting"):
        while page := cast("list[Any]", client.read(["failed", queue, PAGE, after, *options])):
            # An item that was put with a delay has had no attempt.
            rows += (row for row in page if not waiting or row[3])
            after = page[-1][0]
    _print_rows(as_json, ["item", "value", "error", *["attempts", "left"] * waiting], rows)


@coordination.command()
@cluster_options
def timers(cluster: Cluster, as_json: bool) -> None:
    """List the timers, with the last run of each."""
    _list(cluster, as_json, ["timers"], "name next every cron zone operation last error", _timer)


def _timer(row: list[Any]) -> list[Any]:
    name, planned, every, *rest = row
    dates = [None, every["cron"], every["zone"]] if isinstance(every, dict) else [every, None, None]
    return [name, planned, *dates, *rest]


def _write(cluster: Cluster, command: list[object], missing: str) -> None:
    with connect(cluster) as client:
        if not client.write(command):
            raise click.ClickException(missing)


@coordination.command()
@click.argument("lease", type=NUMBER)
@click.option(
    "--now",
    is_flag=True,
    help="End the lease immediately, although its owner may still be working.",
)
@cluster_options
def revoke(cluster: Cluster, as_json: bool, lease: int, now: bool) -> None:
    """Revoke LEASE, which frees its locks and items.

    The owner finds out at its next renewal. Without --now, the lease lasts until its ttl runs out,
    so two processes never hold the same lock. With TLS, this requires the admin role.
    """
    _write(cluster, ["revoke", lease, now], f"there is no lease {lease}")
    line = "has ended" if now else "ends within its ttl"
    print_result(as_json, f"Lease {lease} {line}.", lease=lease, ended=now)


@coordination.command()
@click.argument("queue")
@click.argument("item", type=NUMBER, required=False)
@click.option("--all", "is_all", is_flag=True, help="Retry all failed items of QUEUE.")
@click.option("--waiting", is_flag=True, help="Retry all items that wait for another attempt.")
@cluster_options
def retry(
    cluster: Cluster, as_json: bool, queue: str, item: int | None, is_all: bool, waiting: bool
) -> None:
    """Put the failed ITEM, or all failed items, back into QUEUE.

    An ITEM that waits for another attempt gets that at once.
    """
    if (item is not None) + is_all + waiting != 1:
        raise click.UsageError("give either ITEM, --all or --waiting")
    if item is None:
        with connect(cluster, sessions=True) as client, needing_upgrade("--waiting"):
            count = _retry_all(client, queue, *[True, True] * waiting)
        kind = "waiting" if waiting else "failed"
        text = printable(f"Put {count:,} {kind} item(s) back into {queue}.")
        print_result(as_json, text, queue=queue, items=count)
    else:
        _write(cluster, ["retry", queue, item], f"{queue} has no failed item {item}")
        print_result(as_json, "", queue=queue, item=item)


def _retry_all(client: BlockingClient, queue: str, *options: bool) -> int:
    """Retry each item of the query `failed` once, even if it fails again; return their number."""
    count = after = 0
    while page := cast("list[Any]", client.read(["failed", queue, 1000, after, *options])):
        for outcome in client.write_many(["retry", queue, item] for item, *_ in page):
            if isinstance(outcome, RaftError):
                raise outcome
            count += outcome is True
        after = page[-1][0]
    return count


@coordination.command()
@click.argument("queue")
@click.argument("item", type=NUMBER)
@cluster_options
def drop(cluster: Cluster, as_json: bool, queue: str, item: int) -> None:
    """Remove a failed ITEM of QUEUE."""
    _write(cluster, ["drop", queue, item], f"{queue} has no failed item {item}")
    print_result(as_json, "", queue=queue, item=item)


@coordination.command()
@click.argument("queue")
@consent_options
@cluster_options
def purge(cluster: Cluster, as_json: bool, queue: str, yes: bool, name: str | None) -> None:
    """Remove all ready, delayed and failed jobs of QUEUE.

    Running jobs stay, and so do those that are put meanwhile. With TLS, this requires the admin
    role.
    """
    with connect(cluster) as client:
        counts: Any = client.read(["queue", queue])
    found = "{ready:,} ready, {delayed:,} delayed and {failed:,} failed".format_map(counts)
    if not any(counts.values()):
        raise click.ClickException(
            printable(f"{queue} has no jobs; see `raft coordination queues`")
        )
    if not (yes or sys.stdin.isatty()):
        raise click.ClickException(f"this would remove {found} job(s); to confirm, pass --yes")
    ask(cluster, yes, name, printable(f"remove the {found} job(s) of {queue}?"))
    with connect(cluster) as client:
        count = _purge(client, queue)
        counts = client.read(["queue", queue])
    text = printable(f"Removed {count:,} job(s) of {queue}; {counts['given']:,} still running.")
    print_result(as_json, text, queue=queue, items=count, given=counts["given"])


def _purge(client: BlockingClient, queue: str) -> int:
    """Remove the items in small entries, so that other writes go on; return their number."""
    total, options = 0, dict[str, int]()
    while True:
        try:
            count, options["up_to"] = cast("list[int]", client.write(["drop", queue, options]))
        except CommandError as error:
            if error.reason != "bad-value":
                raise
            raise click.ClickException(
                "this needs a newer version of the state machine; during an upgrade, "
                "`raft status` says what the switch waits for"
            ) from error
        if not count:
            return total
        total += count
