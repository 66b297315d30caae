"""raft bench: measure the performance of a cluster, by default of three local processes."""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click

from raft.cli.cluster_options import NODE_FILE, Cluster, tls_options
from raft.cli.reactor import perform
from raft.errors import RaftError
from raft.tools.bench import facts
from raft.tools.bench.loaded import TIMEOUT_SECONDS, failed
from raft.tools.bench.plan import Plan, Running, Task
from raft.tools.bench.plot import svg
from raft.tools.bench.runner import measured
from raft.tools.bench.workloads import WORKLOADS, Workload, chosen
from raft.tools.cli.bench_report import ResultPrinter

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

EPILOG = "\b\n" + "\n".join(f"{each.name:4} {each.text}" for each in WORKLOADS)


class Numbers(click.ParamType):  # type: ignore[type-arg]
    """A parameter type for comma-separated integers."""

    name = "N,N,..."

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[int, ...]:
        """Parse the list of integers."""
        if isinstance(value, tuple):
            return value
        try:
            return tuple(int(part) for part in value.split(",") if part)
        except ValueError:
            self.fail(f"{value!r}: expected integers separated by commas", param, ctx)


def checked_sizes(
    _ctx: click.Context, _param: click.Parameter, value: tuple[int, ...]
) -> tuple[int, ...]:
    """Validate --sizes: each cluster must be small enough to run on one host."""
    if not value or not all(0 < size <= MOST_SERVERS for size in value):
        raise click.BadParameter(f"expected node counts from 1 to {MOST_SERVERS}, such as 3,5,7")
    return value


MOST_SERVERS = 9
CLEANING_SECONDS = 60.0
"""How long an interrupted measurement may take to remove its keys."""


def writable(path: Path | None) -> Path | None:
    """Validate the path of --plot before anything is measured, and return it.

    Raises:
        click.BadParameter: the path does not end in .svg, or is not writable.
    """
    if path is not None:
        if path.suffix != ".svg":
            raise click.BadParameter(
                f"{path}: the plot is an SVG file, so its name must end with .svg"
            )
        if not path.parent.is_dir():
            raise click.BadParameter(
                f"{path}: there is no directory {path.parent}; create it first"
            )
        if not os.access(path if path.exists() else path.parent, os.W_OK):
            raise click.BadParameter(f"{path} is not writable; choose another path")
    return path


def counted(flag: str, least: int, most: int, default: int, text: str) -> Decorator:
    """Return a click option that takes an integer from `least` to `most`."""
    kind = click.IntRange(least, most)
    return click.option(flag, type=kind, default=default, show_default=True, help=text)


def timed(flag: str, name: str, least: float, default: float, text: str) -> Decorator:
    """Return an option that takes a number of seconds, and passes it as the argument `name`."""
    kind = click.FloatRange(least, 600)
    return click.option(flag, name, type=kind, default=default, show_default=True, help=text)


def listed(flag: str, what: str) -> Decorator:
    """Return an option whose list of integers overrides a workload's defaults."""
    return click.option(
        flag, type=Numbers(), default=(), help=f"{what}, instead of the workload's own."
    )


@click.command("bench", epilog=EPILOG)
@click.argument("names", nargs=-1, metavar="[WORKLOAD]...")
@click.option(
    "-e",
    "--endpoint",
    "endpoints",
    multiple=True,
    help="Measure the running cluster that has a node at this client address.",
)
@click.option(
    "-c", "--config", type=NODE_FILE, help="Take the addresses from this node configuration file."
)
@click.option(
    "--allow-plaintext", is_flag=True, help="Allow unencrypted connections to other hosts."
)
@counted("--runs", 1, 100, 3, "The number of runs for each row of the table.")
@timed("--seconds", "seconds", 0.1, 3.0, "The duration of each run, in seconds.")
@timed(
    "--warm-up",
    "warm_up_seconds",
    0,
    1.0,
    "Seconds of unmeasured load before the first run.",
)
@listed("--outstanding", "The numbers of operations at once")
@listed("--value-bytes", "The sizes of values")
@counted("--connections", 1, 2000, 100, "The number of connections in W2, W4c and W10c.")
@counted("--clients", 1, 100, 8, "The number of clients in W10.")
@counted(
    "--load-processes",
    1,
    16,
    1,
    "The number of load generators in W2, W4c and W10; raise it if one is too slow.",
)
@counted("--kills", 1, 1000, 20, "The number of times that W7 kills the leader.")
@counted(
    "--entries",
    1000,
    100_000_000,
    200_000,
    "The number of log entries in W8r and W8b; the published results use 1000000.",
)
@counted("--megabytes", 1, 10_000, 32, "The snapshot size in W8s; the published results use 100.")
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
    help="The numbers of nodes that the workload W9 compares.",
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
    help="Plot the results to this SVG file, overwriting it if it exists.",
)
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object for each row of the table."
)
@click.option("--tls", is_flag=True, help="Start the nodes with mutual TLS.")
@click.option("--encrypt", is_flag=True, help="Start the nodes with encrypted logs and snapshots.")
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
    **options: Any,
) -> None:
    """Measure writes, reads and failover, with all workloads or the named ones.

    For each workload, the command starts three nodes on this host and stops them afterwards. Every
    write is on the disks of a majority before it is acknowledged; no option changes that.

    With --endpoint or --config, it instead measures a running cluster that has the key-value store.
    It sends requests as fast as the cluster answers, which slows down the cluster's other users. It
    first prints the prefix of the keys that it writes, and deletes them at the end.
    """
    workloads = chosen(names, outstanding, value_bytes)
    files = {name: options.pop(name) for name in list(options) if name.startswith("tls_")}
    running = _running(endpoints, config, allow_plaintext, options.pop("context"), **files)
    if running is not None:
        if options["tls"] or options["encrypt"]:
            raise click.UsageError("--tls and --encrypt apply only to nodes that raft bench starts")
        if directory is not None:
            raise click.UsageError(
                "--directory applies only to nodes that raft bench starts; omit it"
            )
        workloads = loadable(workloads, bool(names))
        click.echo(f"raft: keys begin with {running.prefix}, and are deleted at the end", err=True)
    plan = Plan(running=running, **options)
    run_directory = Path(tempfile.mkdtemp(prefix="raft-bench-", dir=_made(directory)))
    report = ResultPrinter(as_json)
    try:
        measure(workloads, plan, run_directory, report)
        if plot is not None:
            plot.write_text(svg(report.rows), "utf-8")
    finally:
        shutil.rmtree(run_directory, ignore_errors=True)


def _running(
    endpoints: Sequence[str],
    config: Path | None,
    allow_plaintext: bool,
    context: str,
    **files: str | None,
) -> Running | None:
    """Return the running cluster that the options select, or None if one must be started."""
    if not endpoints and config is None and not context:
        if allow_plaintext:
            raise click.UsageError(
                "--allow-plaintext applies only to a cluster given by --endpoint"
            )
        return None
    cluster = Cluster.chosen(endpoints, config, TIMEOUT_SECONDS, allow_plaintext, context, **files)
    cluster.verified()
    prefix = f"raft-bench-{secrets.token_hex(4)}/"
    return Running(cluster.endpoints, prefix, cluster.allow_plaintext, cluster.tls, cluster.token)


def loadable(workloads: Sequence[Workload], named: bool) -> list[Workload]:
    """Return those of `workloads` that can run against an existing cluster.

    Overload workloads are included only if the user has `named` them explicitly.

    Raises:
        click.UsageError: a named workload needs to start its own nodes.
    """
    own = [each.name for each in workloads if each.needs_own_processes]
    if named and own:
        raise click.UsageError(
            f"{', '.join(own)}: starts, kills or fills nodes, and so needs a cluster of its own; "
            "omit this workload, or omit --endpoint and --config"
        )
    return [
        each
        for each in workloads
        if not each.needs_own_processes and (named or each.measure != "overload")
    ]


def _made(directory: Path | None) -> Path | None:
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True)
        # The nodes and the load generators run in other directories.
        return directory.absolute()
    return None


def measure(
    workloads: Sequence[Workload], plan: Plan, run_directory: Path, report: ResultPrinter
) -> None:
    """Measure `workloads` in sequence, each on a new cluster unless the plan names a running one.

    Raises:
        click.ClickException: a measurement failed.
    """
    machine = facts.machine(run_directory if plan.running is None else None)

    async def main(reactor: Any) -> None:
        for workload in workloads:
            task = Task(
                reactor, run_directory / workload.name, workload, plan, report.show_progress
            )
            report.found(await measured(task), machine)

    try:
        # An interruption must not leave the keys behind.
        perform(main, CLEANING_SECONDS)
    except (RaftError, OSError) as error:
        raise click.ClickException(f"bench: {failed(error)}") from error
    finally:
        report.end(machine)
