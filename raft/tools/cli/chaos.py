"""raft chaos: start a local cluster, inject faults into it, and check its guarantees."""

from __future__ import annotations

import importlib
import json
import random
import shlex
import shutil
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import click
from attrs import asdict
from rich.console import Console
from rich.text import Text

from raft.cli.exit_codes import BadInput, VerdictCommand
from raft.cli.reactor import perform
from raft.errors import BadConfiguration, RaftError
from raft.interfaces import Value
from raft.tools.chaos.cluster import Template, template_of
from raft.tools.chaos.run import ChaosPlan, ChaosResult, Run
from raft.tools.chaos.storm import FAULTS, unavailable

FINE, VIOLATED, UNDECIDED = 0, 1, 2
SEEDS_END: Final = 1 << 31
NODES_MOST: Final = 9
EPILOG = "Faults: " + ", ".join(FAULTS) + "."

CommandGenerator = Callable[[random.Random], Value]


class Names(click.ParamType):  # type: ignore[type-arg]
    """A parameter type for comma-separated fault names."""

    name = "NAME,..."

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, ...]:
        """Parse the list, and reject unknown faults."""
        if isinstance(value, tuple):
            return value
        names = tuple(name for name in str(value).split(",") if name)
        for name in names:
            if name not in FAULTS:
                self.fail(
                    f"{name!r} is not a known fault; choose from {', '.join(FAULTS)}", param, ctx
                )
        return names


@click.command("chaos", cls=VerdictCommand, epilog=EPILOG)
@click.option(
    "--minutes",
    type=click.FloatRange(0.05, 60 * 24 * 31),
    default=1.0,
    show_default=True,
    help="How long to inject faults; startup, healing and checking take additional time.",
)
@click.option(
    "-c",
    "--config",
    "configs",
    multiple=True,
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help=(
        "Take the state machine, timings and limits from this node configuration file; give one "
        "for each node."
    ),
)
@click.option(
    "--nodes",
    type=click.IntRange(1, NODES_MOST),
    help="The number of nodes. [default: one per --config file, or 3]",
)
@click.option(
    "--seed", type=click.IntRange(0, SEEDS_END - 1), help="Repeat the faults of an earlier run."
)
@click.option(
    "--clients",
    type=click.IntRange(1, 8),
    default=6,
    show_default=True,
    help="The number of clients.",
)
@click.option(
    "--commands",
    metavar="MODULE:FUNCTION",
    help=(
        "A function that takes a random.Random and returns a command; required for state machines "
        "other than kv."
    ),
)
@click.option(
    "--faults",
    type=Names(),
    default=(),
    help="Inject only these faults. [default: a random selection in each phase]",
)
@click.option(
    "--pace",
    type=click.FloatRange(0.05, 600),
    default=1.0,
    show_default=True,
    help="The mean time between two faults, in seconds.",
)
@click.option(
    "--directory",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep the nodes' files in this directory.  [default: temporary]",
)
@click.option("--keep", is_flag=True, help="Keep the nodes' files even if the run passes.")
@click.option("--json", "as_json", is_flag=True, help="Print the outcome as one line of JSON.")
@click.option("-v", "--verbose", is_flag=True, help="Print each step to standard error.")
def chaos(
    minutes: float,
    configs: Sequence[Path],
    nodes: int | None,
    seed: int | None,
    clients: int,
    commands: str | None,
    faults: tuple[str, ...],
    pace: float,
    directory: Path | None,
    keep: bool,
    as_json: bool,
    verbose: bool,
) -> int:
    """Test a new cluster under faults, and check its guarantees.

    The command starts its own nodes and clients on this host. It kills and pauses processes,
    partitions, delays and corrupts their connections, makes disks fail or fill up, steps clocks,
    and changes the membership. Then it heals all faults. The run passes if there is a leader, no
    acknowledged write is lost, all nodes have the same state, and the clients' history is
    linearizable. With an odd seed, the nodes get random priorities.

    It never touches an existing cluster: from --config it takes only the state machine, timings and
    limits. If the run fails, it keeps the nodes' files and logs with a list of all faults, and
    prints the command that repeats the run.

    \b
    Exit codes:
      0  all checks passed
      1  a guarantee was violated, or the cluster did not recover
      2  a history could not be checked in time; all other checks passed
      3  a file or the command line is invalid
    """  # noqa: D301 - a backspace character tells click to keep the lines of a paragraph
    template = _template(configs)
    generator = _generator(commands, template)
    chosen = random.SystemRandom().randrange(SEEDS_END) if seed is None else seed
    plan = ChaosPlan(
        minutes * 60,
        min(40.0, minutes * 60),
        chosen,
        nodes=nodes or max(3, len(configs)),
        clients=clients,
        faults=faults,
        mean_seconds=pace,
        generator=generator,
    )
    console = Console(stderr=True, highlight=False)
    missing = unavailable()
    if faults and all(name in missing for name in faults):
        raise BadInput(
            f"--faults: none of these can be injected on this host: {missing[faults[0]]}"
        )
    for name in [name for name in faults or FAULTS if name in missing]:
        console.print(Text(f"raft: skipping the fault {name}: {missing[name]}"))
    run_directory = _make_run_directory(directory, chosen)
    outcome = _run(run_directory, plan, template, console, verbose)
    is_fine = not (outcome.violations or outcome.undecided)
    if is_fine and not keep:
        shutil.rmtree(run_directory, ignore_errors=True)
    click.echo(_as_json(outcome, run_directory) if as_json else _as_text(outcome, plan))
    if not is_fine or keep:
        click.echo(f"files     {run_directory}", err=as_json)
    if not is_fine:
        click.echo(f"again     {_again(plan, minutes, configs, commands)}", err=as_json)
    if outcome.violations:
        return VIOLATED
    return UNDECIDED if outcome.undecided else FINE


def _template(configs: Sequence[Path]) -> Template:
    try:
        templates = [template_of(path) for path in configs]
    except BadConfiguration as error:
        raise BadInput(str(error.args[0])) from None
    for path, template in zip(configs, templates, strict=True):
        if template != templates[0]:
            raise BadInput(
                f"{path}: its state machine, timings or limits differ from those of {configs[0]}; "
                "they must be the same on all nodes"
            )
    return templates[0] if templates else Template()


def _generator(commands: str | None, template: Template) -> CommandGenerator | None:
    if commands is None:
        if template.machine != "kv":
            raise BadInput(
                f"--commands: the state machine is {template.machine}; give a function that "
                "generates commands for it, as package.module:function"
            )
        return None
    module, _, name = commands.partition(":")
    try:
        found = getattr(importlib.import_module(module), name)
        found(random.Random(0))
    except Exception as error:
        raise BadInput(
            f"--commands: {commands} did not return a command ({type(error).__name__}: {error}); "
            "give package.module:function, which takes a random.Random and returns a command; "
            "set PYTHONPATH if it cannot be imported"
        ) from None
    return found  # type: ignore[no-any-return]


def _make_run_directory(directory: Path | None, seed: int) -> Path:
    if directory is not None:
        directory.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=f"raft-chaos-{seed}-", dir=directory)).absolute()


def _run(
    run_directory: Path, plan: ChaosPlan, template: Template, console: Console, verbose: bool
) -> ChaosResult:
    status = console.status("")

    def report(text: str) -> None:
        if verbose:
            console.print(Text(text))
        elif console.is_terminal:
            status.update(Text(text))
            status.start()

    try:
        return perform(lambda reactor: Run(reactor, run_directory, plan, template, report).run())
    except (RaftError, OSError) as error:
        raise click.ClickException(f"chaos: {error}; see {run_directory}") from error
    finally:
        status.stop()


def _as_text(outcome: ChaosResult, plan: ChaosPlan) -> str:
    done = outcome.outcomes
    faults = ", ".join(f"{count} {kind}" for kind, count in outcome.faults.most_common())
    duration = f"{plan.seconds:.0f} s of faults in {outcome.phases} phases"
    counts = f"{done['ok']:,} succeeded, {done['refused']:,} refused, {done['unknown']:,} unknown"
    longest = f"{outcome.longest_seconds:.1f} s at most without a write"
    healing = f"{outcome.healing_seconds:.1f} s at most from healing to the next write"
    lines = [
        f"seed      {outcome.seed}: {plan.nodes} nodes, {plan.clients} clients, {duration}",
        f"faults    {faults}",
        f"clients   {counts}; {outcome.judged:,} operations checked for linearizability",
        f"outage    {longest}; {healing}",
    ]
    if outcome.memory_slope is not None:
        lines.append(f"memory    {outcome.memory_slope / (1 << 20):+.1f} MiB per hour per node")
    if outcome.violations:
        lines += [f"WRONG     {text}" for text in outcome.violations]
    elif outcome.undecided:
        lines += [f"UNKNOWN   {text}" for text in outcome.undecided]
    else:
        lines.append("verdict   all is well")
    return "\n".join(lines)


def _as_json(outcome: ChaosResult, run_directory: Path) -> str:
    return json.dumps({**asdict(outcome), "directory": str(run_directory)})


def _again(plan: ChaosPlan, minutes: float, configs: Sequence[Path], commands: str | None) -> str:
    words = ["raft", "chaos", "--minutes", f"{minutes:g}", "--seed", str(plan.seed)]
    words += ["--nodes", str(plan.nodes), "--clients", str(plan.clients)]
    words += ["--pace", f"{plan.mean_seconds:g}"]
    words += [word for path in configs for word in ("--config", str(path))]
    words += ["--commands", commands] if commands else []
    words += ["--faults", ",".join(plan.faults)] if plan.faults else []
    return shlex.join(words)
