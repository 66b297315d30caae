"""raft timers: list, cancel, resume and release the timers of a class."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

import click

from raft.blocking import BlockingClient
from raft.cli.cluster_options import Cluster, cluster_options
from raft.cli.json_output import print_result, to_json
from raft.cli.tables import print_table
from raft.errors import CommandError, CommandFailed
from raft.objects.reserved_names import PASS

PAGE: Final = 1000
COMMAND_WIDTH: Final = 100
HEADS: Final = ("name", "seconds", "command", "failures", "error")


@click.group()
def timers() -> None:
    """List, cancel, resume and release the timers of a Durable class.

    These include its passes, and its commands with `cron` or `every`. For the timers that a
    coordination client has created with `schedule`, see `raft coordination timers`.
    """


@contextmanager
def _connect(cluster: Cluster, mentions_hold: bool = True) -> Iterator[BlockingClient]:
    refusal = click.ClickException("this needs a cluster that runs a Durable class")
    with cluster.connect() as client:
        # Another state machine may answer any query, and then stop at a command for timers.
        if (status := client.leader_status()).get("timer_count") is None:
            raise refusal
        if mentions_hold and status.get("timers_held"):
            click.echo("All timers are held until `raft timers release`.", err=True)
        try:
            # This asks for the timers after the last name, because one may be too large to send.
            client.read(["$timers", True, 1, chr(sys.maxunicode)])
        except (CommandError, CommandFailed):
            raise refusal from None
        yield client


@timers.command("list")
@click.option("--failing", is_flag=True, help="List only timers that are failing or paused.")
@click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=PAGE,
    show_default=True,
    help="List at most this many timers.",
)
@click.option("--after", metavar="NAME", help="Begin after this timer.")
@cluster_options
def list_(cluster: Cluster, as_json: bool, failing: bool, limit: int, after: str | None) -> None:
    """List the timers by name, with the time until each is due.

    That time counts from the last log entry, which is up to 10 s old. Long commands are shortened;
    --json shows them whole. A pass shows how far it is, and a schedule is named $schedule:COMMAND.
    """
    rows: list[list[Any]] = []
    with _connect(cluster) as client:
        now: Any = client.leader_status()["cluster_time"]
        while len(rows) < limit:
            last = [rows[-1][0]] if rows else [after] if after else []
            page: Any = client.read(["$timers", failing, min(PAGE, limit - len(rows)), *last])
            if not page:
                break
            rows += [
                [name, due and round(max(due - now, 0), 1), *rest] for name, due, *rest in page
            ]
    if as_json:
        click.echo(to_json([dict(zip(HEADS, row, strict=True)) for row in rows], indent=2))
    else:
        shown = [
            [name, _time_left(left), _shortened(command), count or "", error]
            for name, left, command, count, error in rows
        ]
        print_table(("name", "due in", *HEADS[2:]), shown)
    if len(rows) == limit:
        click.echo("There may be more: give --after or --limit.", err=True)


def _time_left(seconds: float | None) -> str:
    """Format the time until a timer is due, in the units of the status page."""
    if seconds is None:
        return "paused"
    if seconds < 60:
        return f"{seconds:g} s"
    hours, minutes = divmod(int(seconds) // 60, 60)
    days, hours = divmod(hours, 24)
    parts = ((days, "d"), (hours, "h")) if days else ((hours, "h"), (minutes, "min"))
    return " ".join(f"{count} {unit}" for count, unit in parts if count)


def _shortened(command: Any) -> str:
    cursor = command[1].pop(PASS, {})
    text = to_json(command)
    if cursor.get("total"):
        count = cursor["done"] + cursor["refused"] + cursor["failed"]
        others = "".join(f", {cursor[at]:,} {at}" for at in ("refused", "failed") if cursor[at])
        text = f"{count:,} of {cursor['total']:,} rows of {cursor['table']}{others}; next: {text}"
    return text if len(text) <= COMMAND_WIDTH else f"{text[: COMMAND_WIDTH - 3]}..."


@timers.command()
@click.argument("name")
@click.argument("more", nargs=-1)
@cluster_options
def cancel(cluster: Cluster, as_json: bool, name: str, more: tuple[str, ...]) -> None:
    """Cancel the timer or the pass NAME, and any MORE.

    With TLS, this requires the admin role.
    """
    with _connect(cluster) as client:
        if absent := [it for it in (name, *more) if not client.write(["$cancel-timer", it])]:
            others = "; the others are cancelled" if len(absent) <= len(more) else ""
            raise click.ClickException(f"there is no timer {', '.join(absent)}{others}")
    text = f"{len(more) + 1:,} timers are cancelled." if more else f"The timer {name} is cancelled."
    if name.startswith("$schedule:"):
        text += " While the code declares that schedule, it still runs at its next date."
    print_result(as_json, text, timer=name)


@timers.command()
@click.argument("name")
@cluster_options
def resume(cluster: Cluster, as_json: bool, name: str) -> None:
    """Run the failing or paused timer NAME immediately.

    With TLS, this requires the admin role.
    """
    with _connect(cluster) as client:
        if not client.write(["$resume-timer", name]):
            raise click.ClickException(f"there is no failing or paused timer {name}")
    print_result(as_json, f"The timer {name} is due.", timer=name)


@timers.command()
@cluster_options
def release(cluster: Cluster, as_json: bool) -> None:
    """End the hold that `raft restore --hold-timers` has begun.

    All timers, schedules, passes and jobs that are due then run at once, so first cancel those that
    must not. With TLS, this requires the admin role.
    """
    with _connect(cluster, mentions_hold=False) as client:
        # A cluster that cannot hold timers does not know the command.
        is_held = client.leader_status().get("timers_held")
        released = bool(is_held and client.write(["$release-timers", []]))
    text = "Timers and jobs run again." if released else "Timers and jobs are not held."
    print_result(as_json, text, released=released)
