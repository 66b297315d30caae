"""raft bench: what a cluster of three real processes on this machine reaches."""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

from raft.cli.bench_report import Report
from raft.cli.cluster_options import NODE_FILE, Cluster, tls_options
from raft.cli.reactor import perform
from raft.errors import RaftError
from raft.tools.bench import facts
from raft.tools.bench.loaded import TIMEOUT_SECONDS, failed
from raft.tools.bench.plan import Plan, Running, Task
from raft.tools.bench.plot import svg
from raft.tools.bench.runner import measured
from raft.tools.bench.workloads import WORKLOADS, Workload, chosen

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

EPILOG = "\b\n" + "\n".join(f"{each.name:4} {each.text}" for each in WORKLOADS)


class Numbers(click.ParamType):  # type: ignore[type-arg]
    """Whole numbers, parted by commas."""

    name = "N,N,..."

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[int, ...]:
        """Read the numbers."""
        if isinstance(value, tuple):
            return value
        try:
            return tuple(int(part) for part in value.split(",") if part)
        except ValueError:
            self.fail(f"{value!r}: write whole numbers, parted by commas", param, ctx)


def checked_sizes(
    _ctx: click.Context, _param: click.Parameter, value: tuple[int, ...]
) -> tuple[int, ...]:
    """Return sizes of clusters; refuse those that no cluster of one machine should have."""
    if not value or not all(0 < size <= MOST_SERVERS for size in value):
        raise click.BadParameter(f"write numbers of servers from 1 to {MOST_SERVERS}, as 3,5,7")
    return value


MOST_SERVERS = 9
CLEANING_SECONDS = 60.0
"""How long an interrupted measurement may take to remove its keys."""


def writable(path: Path | None) -> Path | None:
    """Return where the picture goes; refuse it before anything is measured.

    Raises:
        click.BadParameter: it is no .svg file, or cannot be written.
    """
    if path is not None:
        if path.suffix != ".svg":
            raise click.BadParameter(f"{path}: the picture is SVG; end the name with .svg")
        if not path.parent.is_dir():
            raise click.BadParameter(f"{path}: there is no directory {path.parent}; make it first")
        if not os.access(path if path.exists() else path.parent, os.W_OK):
            raise click.BadParameter(f"{path} may not be written; choose another place")
    return path


def counted(flag: str, least: int, most: int, default: int, text: str) -> Decorator:
    """Return an option that is a whole number from `least` to `most`."""
    kind = click.IntRange(least, most)
    return click.option(flag, type=kind, default=default, show_default=True, help=text)


def timed(flag: str, name: str, least: float, default: float, text: str) -> Decorator:
    """Return an option that is a number of seconds, kept under `name`."""
    kind = click.FloatRange(least, 600)
    return click.option(flag, name, type=kind, default=default, show_default=True, help=text)


def listed(flag: str) -> Decorator:
    """Return an option that stands in place of a workload's own numbers."""
    return click.option(
        flag, type=Numbers(), default=(), help="Use these instead of the workload's own."
    )


@click.command("bench", epilog=EPILOG)
@click.argument("names", nargs=-1, metavar="[WORKLOAD]...")
@click.option(
    "-e", "--endpoint", "endpoints", multiple=True, help="Measure the running cluster of this node."
)
@click.option("-c", "--config", type=NODE_FILE, help="A node's file, to take the addresses from.")
@click.option("--allow-plaintext", is_flag=True, help="Talk to other computers without encryption.")
@counted("--runs", 1, 100, 3, "How often to measure each line.")
@timed("--seconds", "seconds", 0.1, 3.0, "How many seconds each run takes.")
@timed(
    "--warm-up",
    "warm_up_seconds",
    0,
    1.0,
    "How many seconds to load the nodes before the first run.",
)
@listed("--outstanding")
@listed("--value-bytes")
@counted("--connections", 1, 2000, 100, "The connections of W2, W4c and W10c.")
@counted("--clients", 1, 100, 8, "The clients of W10.")
@counted(
    "--load-processes",
    1,
    16,
    1,
    "Processes that load the nodes in W2, W4c and W10, if one is too slow.",
)
@counted("--kills", 1, 1000, 20, "The kills of W7.")
@counted(
    "--entries",
    1000,
    100_000_000,
    200_000,
    "The entries of W8r and W8b; the published figures have 1000000.",
)
@counted(
    "--megabytes", 1, 10_000, 32, "The size of the snapshot in W8s; the published figures have 100."
)
@counted(
    "--growth",
    3,
    9,
    6,
    "W9 writes 10 to the power of this many entries.",
)
@click.option(
    "--sizes",
    type=Numbers(),
    default=(3, 5, 7),
    show_default="3,5,7",
    callback=checked_sizes,
    help="The numbers of servers for W9.",
)
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep the nodes' logs here, on the disk that you want to measure.  [default: temporary]",
)
@click.option(
    "--plot",
    type=click.Path(path_type=Path, dir_okay=False),
    callback=lambda _ctx, _param, value: writable(value),
    help="Draw the curves into this SVG file, and replace it if it is there.",
)
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object for each line of the table."
)
@click.option("--tls", is_flag=True, help="Start the nodes with mutual TLS.")
@click.option("--encrypt", is_flag=True, help="Start them with encrypted logs and snapshots.")
@click.option("--context", default="", metavar="NAME", help="Measure the cluster of this context.")
@tls_options
def bench(
    names: Sequence[str],
    endpoints: Sequence[str],
    config: Path | None,
    allow_plaintext: bool,
    outstanding: tuple[int, ...],
    value_bytes: tuple[int, ...],
    directory: Path | None,
    plot: Path | None,
    as_json: bool,
    **figures: Any,
) -> None:
    """Measure writes, reads and failover; all workloads, or those named.

    It starts three nodes for each workload on this computer, and ends them afterwards. Every write
    is on the disks of a majority before it is answered; no option changes that.

    With --endpoint or --config it measures a running cluster with the key-value store. It writes
    and reads as fast as it gets answers, so other users of the cluster notice it. It prints the
    prefix of its keys first, and removes them in the end.
    """
    workloads = chosen(names, outstanding, value_bytes)
    files = {name: figures.pop(name) for name in list(figures) if name.startswith("tls_")}
    running = _running(endpoints, config, allow_plaintext, figures.pop("context"), **files)
    if running is not None:
        if figures["tls"] or figures["encrypt"]:
            raise click.UsageError("--tls and --encrypt are for nodes that are started here")
        if directory is not None:
            raise click.UsageError("--directory is for nodes that are started here; leave it out")
        workloads = loadable(workloads, bool(names))
        click.echo(f"raft: keys begin with {running.prefix}, and are removed in the end", err=True)
    plan = Plan(running=running, **figures)
    place = Path(tempfile.mkdtemp(prefix="raft-bench-", dir=_made(directory)))
    report = Report(as_json)
    try:
        measure(workloads, plan, place, report)
        if plot is not None:
            plot.write_text(svg(report.rows), "utf-8")
    finally:
        shutil.rmtree(place, ignore_errors=True)


def _running(
    endpoints: Sequence[str],
    config: Path | None,
    allow_plaintext: bool,
    context: str,
    **files: str | None,
) -> Running | None:
    """Return the cluster that is named; None if one is to be started."""
    if not endpoints and config is None and not context:
        if allow_plaintext:
            raise click.UsageError("--allow-plaintext is for a cluster named by --endpoint")
        return None
    cluster = Cluster.chosen(endpoints, config, TIMEOUT_SECONDS, allow_plaintext, context, **files)
    cluster.verified()
    prefix = f"raft-bench-{secrets.token_hex(4)}/"
    return Running(cluster.endpoints, prefix, cluster.allow_plaintext, cluster.tls, cluster.token)


def loadable(workloads: Sequence[Workload], named: bool) -> list[Workload]:
    """Return what can be measured on a cluster that runs already.

    What offers more than the cluster can do is among them only if it is `named`.

    Raises:
        click.UsageError: one that is named needs nodes of its own.
    """
    own = [each.name for each in workloads if each.needs_own_processes]
    if named and own:
        raise click.UsageError(
            f"{', '.join(own)}: starts, kills or fills nodes, and so needs a cluster of its own; "
            "leave it out, or --endpoint and --config"
        )
    return [
        each
        for each in workloads
        if not each.needs_own_processes and (named or each.measure != "overload")
    ]


def _made(directory: Path | None) -> Path | None:
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True)
    return directory


def measure(workloads: Sequence[Workload], plan: Plan, place: Path, report: Report) -> None:
    """Measure `workloads` one after the other, each on a cluster of its own.

    Raises:
        click.ClickException: something failed; the text says what.
    """
    machine = facts.machine(place if plan.running is None else None)

    async def main(reactor: Any) -> None:
        for workload in workloads:
            task = Task(reactor, place / workload.name, workload, plan, report.note)
            report.found(await measured(task), machine)

    try:
        # An interruption must not leave the keys behind.
        perform(main, CLEANING_SECONDS)
    except (RaftError, OSError) as error:
        raise click.ClickException(f"bench: {failed(error)}") from error
    finally:
        report.end(machine)
