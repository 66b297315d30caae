"""raft release: describe a release of a `Durable` class, and check the next one against it."""

from __future__ import annotations

import importlib
import io
import os
import sys
import traceback
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec

from raft.cli.cluster_options import (
    chosen_cluster,
    context_option,
    is_typed,
    reach_options,
    take_options,
)
from raft.cli.json_output import to_json
from raft.cli.tables import say
from raft.cli.waiting import waiting
from raft.errors import BadConfiguration, RaftError, cause_of

if TYPE_CHECKING:
    from raft.objects.durable.serving.served import Served
    from raft.objects.release.description import Description
    from raft.objects.release.plan import Report

STATE_SECONDS = 60.0
NODES_ONLY = "The nodes would start with this code. To check callers and workers too, give FILE."
VERDICTS = {
    "safe": ("safe, if you follow the plan.", "green"),
    "safe-with-pause": ("safe, if you follow the plan, which stops callers for a while.", "yellow"),
    "unsafe": ("not safe. Correct what breaks before you deploy.", "red"),
}

_worker_option = click.option(
    "--worker",
    "workers",
    metavar="MODULE:NAME",
    multiple=True,
    help="A Worker whose handlers belong to the release. Repeat it for several.",
)


class _Unreadable(click.ClickException):
    """A file or class cannot be read."""

    exit_code = 2


class _Refused(_Unreadable):
    """A node would refuse the class, whatever it has stored."""


@click.group()
def release() -> None:
    """Find out what a deploy of a Durable class will break."""


@release.command()
@click.argument("name", metavar="MODULE:CLASS")
@_worker_option
def describe(name: str, workers: Sequence[str]) -> None:
    """Print what other releases depend on, as JSON that is meant to be committed.

    The module may be in the current directory. If the class needs arguments, name a function that
    returns an object of it.
    """
    # As bytes, it has the same line ends on each system.
    click.echo(_described(name, workers)[0].text().encode(), nl=False)


@release.command()
@click.argument("file", nargs=-1, metavar="[FILE]")
@click.argument("name", metavar="MODULE:CLASS")
@click.option(
    "--running",
    is_flag=True,
    help="Also check the code against the state of the running cluster, as a starting node does.",
)
@_worker_option
@click.option(
    "--accept",
    "accepted",
    metavar="NAME",
    multiple=True,
    help="Let the break of this name pass. Repeat it for several.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the result as JSON.")
@reach_options()
@context_option
def check(
    file: Sequence[str],
    name: str,
    running: bool,
    workers: Sequence[str],
    accepted: Sequence[str],
    as_json: bool,
    **given: Any,
) -> None:
    """Compare the code with the deployed release that FILE describes, and plan its deploy.

    Only the cluster knows its old releases, its pending timers and its jobs. With --running, or
    an option that names a cluster, the command reads its state into memory, which needs the admin
    role. Without FILE it then only says whether a node would start.

    The exit code is 0 if no call fails and no value is lost in the printed order. It is 1 if the
    deploy is not safe, or is safe only if callers are stopped for it; the verdict says which. It is
    2 if a file, a class or the cluster cannot be read.
    """
    from raft.objects.release.plan import Finding, Report

    running = running or any(map(is_typed, ("endpoints", "config", "context")))
    if len(file) > 1 or not (file or running):
        raise click.UsageError("give FILE and MODULE:CLASS; with --running, FILE is optional")
    try:
        if running:
            _check_running(name, take_options(given))
        if file:
            report = _compared(Path(file[0]), name, workers, accepted, running)
        else:
            report = Report(True, [Finding("", "safe", NODES_ONLY)])
    except _Refused as error:
        report = Report(False, [Finding("", "breaks", f"{error.message}.", stops_nodes=True)])
    if as_json:
        click.echo(to_json(msgspec.to_builtins(report), indent=2))
    else:
        _print(report)
    click.get_current_context().exit(0 if report.ok else 1)


def _compared(
    file: Path, name: str, workers: Sequence[str], accepted: Sequence[str], is_accepted: bool
) -> Report:
    """Compare with the release in `file`. `is_accepted` says that the nodes would start."""
    from raft.objects.release.changes import Changes
    from raft.objects.release.conditions import CHECKED_BY_NODES
    from raft.objects.release.description import TOO_DEEP, read
    from raft.objects.release.plan import report_on

    try:
        old = read(file.read_bytes())
    except (OSError, ValueError) as error:
        raise _Unreadable(f"cannot read {file}: {getattr(error, 'strerror', error)}") from error
    if old.has_workers and not workers:
        raise _Unreadable(f"{file} describes workers too; name them with --worker MODULE:NAME")
    try:
        report = report_on(Changes(old, *_described(name, workers), is_accepted), accepted)
    except RecursionError:
        raise _Unreadable(
            f"cannot compare {file}: {TOO_DEEP}; write it with `raft release describe`"
        ) from None
    if is_accepted:
        report.conditions = [each for each in report.conditions if each not in CHECKED_BY_NODES]
    return report


def _check_running(name: str, options: dict[str, Any]) -> None:
    """Raise `_Refused` if a node of the running cluster would not start with the class `name`."""
    from raft.formats.backup_file import BackupReader, Stream
    from raft.objects.release.stored_state import refusal_of_nodes

    # A mistake in the code is reported before the download.
    _described(name, ())
    copy = Stream("the cluster's state", io.BytesIO())
    try:
        cluster = chosen_cluster(options).verified()
        with cluster.connect() as client:
            status: Any = client.leader_status()
            with waiting(copy.name, STATE_SECONDS, cluster, is_transfer=True):
                client._read_state(copy, STATE_SECONDS)
        copy.file.seek(0)
        with BackupReader.open(copy) as reader, redirect_stdout(sys.stderr):
            is_alone = len(status["members"]) == 1
            refusal = refusal_of_nodes(_load(name)(), reader.meta, reader.chunks(), is_alone)
    except RaftError as error:
        raise _Unreadable(f"cannot check against the cluster: {cause_of(error)}") from error
    if refusal:
        raise _Refused(f"A node would refuse {name}: {refusal}")


def _print(report: Report) -> None:
    from raft.objects.release.conditions import CHECKED_BY_NODES, UNKNOWN_CONSTRAINTS

    for each in sorted(report.changes, key=lambda each: each.verdict != "safe"):
        prefix = {"safe": "", "breaks": "BREAKS: ", "accepted": "Accepted: "}[each.verdict]
        color = "red" if each.verdict == "breaks" else None
        if color and each.needs_pause:
            prefix, color = "Needs a pause: ", "yellow"
        say(prefix + each.text, color)
        if each.verdict == "breaks" and each.remedy:
            say(f"  {each.remedy}")
        if each.verdict == "breaks" and not each.stops_nodes:
            why = "you follow the plan" if each.needs_pause else "that does not concern you"
            say(f"  If {why}, add --accept {each.name}")
    if not report.changes:
        unless = ", unless a constraint has" * (UNKNOWN_CONSTRAINTS in report.conditions)
        say(f"Nothing has changed that another release depends on{unless}.")
    for name in report.unused_accepts:
        say(f"{name} breaks nothing; remove --accept {name}", "yellow")
    if conditions := [each for each in report.conditions if each not in CHECKED_BY_NODES]:
        click.echo()
        say("Conditions:", bold=True)
    for condition in conditions:
        say(f"- {condition}")
    if report.plan:
        click.echo()
        say(
            "Plan, if you accept what breaks:" if report.verdict == "unsafe" else "Plan:", bold=True
        )
    for number, step in enumerate(report.plan, 1):
        say(f"{number}. {step}")
    if report.plan or not report.ok:
        text, color = VERDICTS[report.verdict]
        click.echo()
        say(f"Verdict: {text}", color)


def _described(name: str, worker_names: Sequence[str]) -> tuple[Description, Served]:
    from raft.objects import Durable
    from raft.objects.methods import Remote
    from raft.objects.release import describing
    from raft.objects.release.description import TOO_DEEP
    from raft.objects.worker import Worker

    make, workers = _load(name), [*map(_load, worker_names)]
    for at, worker in zip(worker_names, workers, strict=True):
        if not isinstance(worker, Worker) or not worker._queues:
            raise _Unreadable(
                f"{at} is not a Worker with handlers; name the one that `raft worker` runs"
            )
    no_class = _Unreadable(f"{name} is not a Durable class; name the one that the nodes run")
    if not callable(make) or (
        isinstance(make, type) and (not issubclass(make, Durable) or issubclass(make, Remote))
    ):
        raise no_class
    try:
        with redirect_stdout(sys.stderr):
            served = describing.served_from(it) if isinstance(it := make(), Durable) else None
    except BadConfiguration as error:
        raise _Refused(f"A node would refuse {name}: {cause_of(error)}") from error
    except (Exception, SystemExit) as error:
        raise _Unreadable(
            f"cannot create {name} ({_reason(error)}); if it needs arguments, name a function "
            "that returns an object of it"
        ) from error
    if served is None:
        raise no_class
    try:
        return describing.describe(served, workers), served
    except RecursionError:
        raise _Unreadable(f"cannot describe {name}: {TOO_DEEP}; simplify them") from None


def _load(name: str) -> Any:
    path, _, variable = name.partition(":")
    if not all(map(str.isidentifier, [*path.split("."), variable])):
        raise click.UsageError(f"{name!r} is not MODULE:NAME; for Shop in shop.py, give shop:Shop")
    if os.getcwd() not in sys.path:
        sys.path.insert(0, os.getcwd())
    try:
        # What the module prints must not end up in the description.
        with redirect_stdout(sys.stderr):
            module = importlib.import_module(path)
    except (Exception, SystemExit) as error:
        is_missing = isinstance(error, ModuleNotFoundError)
        remedy = "install it, or run this in its directory" if is_missing else "correct the module"
        raise _Unreadable(f"cannot import {path} ({_reason(error)}); {remedy}") from error
    if not hasattr(module, variable):
        raise _Unreadable(f"the module {path} has no {variable}; correct that name")
    return getattr(module, variable)


def _reason(error: BaseException) -> str:
    frames = [it for it in traceback.extract_tb(error.__traceback__) if it.name == "<module>"]
    where = f" at {frames[-1].filename}:{frames[-1].lineno}" if frames else ""
    return f"{type(error).__name__}{where}: {error}"
