"""Confirmation of destructive commands, and the check that they reach the intended cluster."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress

import click

from raft.cli.cluster_options import Cluster, Command
from raft.cli.standard_streams import is_same_file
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


def check_name(cluster: Cluster, yes: bool, name: str | None, has_terminal: bool = False) -> str:
    """Verify that the endpoints reach the intended cluster, and return its name for the prompt.

    The current context may have been selected long ago in another shell, so a script that uses a
    context must name the cluster. The result is empty if neither a check nor a prompt is needed.
    `has_terminal` says that a prompt is possible even if standard input is not a terminal.
    """
    will_ask = not yes and (has_terminal or sys.stdin.isatty())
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


def ask(cluster: Cluster, yes: bool, name: str | None, request: str, file: str = "") -> None:
    """Check the cluster's name, and ask for confirmation if standard input is a terminal.

    If standard input is the command's `file`, the answer comes from the process's terminal instead.
    With `yes` nothing is asked. Without a terminal, the command continues unconfirmed, unless
    `check_name` refuses. Declining raises `click.ClickException`.
    """
    is_piped = not yes and (file == "-" or is_same_file(file, sys.stdin))
    with _own_terminal() if is_piped else nullcontext() as terminal:
        prompt = f"Cluster {check_name(cluster, yes, name, terminal is not None)}: {request}"
        if terminal is not None:
            is_agreed = _confirm_at(terminal, prompt)
        else:
            is_agreed = yes or not sys.stdin.isatty() or click.confirm(prompt, err=True)
    if not is_agreed:
        raise click.ClickException("cancelled; nothing was done")


@contextmanager
def _own_terminal() -> Iterator[int | None]:
    """Yield the descriptor of the terminal at which the command was typed, or None.

    A job under `nohup` still has a controlling terminal, but would be stopped if it read from it.
    A command under `su -c` has none, and only its output shows that somebody is there.
    """
    found = next(
        (each.fileno() for each in (sys.stderr, sys.stdout) if each and each.isatty()), None
    )
    with ExitStack() as stack:
        with suppress(OSError):
            controlling = os.open(os.ctermid(), os.O_RDWR)
            stack.callback(os.close, controlling)
            if found is not None or os.tcgetpgrp(controlling) == os.getpgrp():
                found = controlling
        yield found


def _confirm_at(terminal: int, prompt: str) -> bool:
    try:
        os.write(terminal, f"{prompt} [y/N]: ".encode(errors="replace"))
        return os.read(terminal, 1024).strip().lower() in (b"y", b"yes")
    except OSError as error:
        raise click.ClickException(
            f"nothing was done, because the terminal cannot be read ({error.strerror}); pass --yes"
        ) from error
