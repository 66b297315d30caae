"""raft lock: run a command while this process holds a lock."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import click

from raft.cli.cluster_options import Cluster, Seconds, cluster_options, interruptible
from raft.errors import Timeout

NOT_GRANTED, LOST, CANNOT_RUN, NOT_FOUND = 75, 76, 126, 127
LOOK_SECONDS: Final = 0.02
PASSED_ON: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)

KEEPER: Final = 'read group || exit; read ended || kill -s KILL -- "-$group"'
"""A shell that kills the command if this process dies: its input ends then."""


@click.command()
@click.argument("name")
@click.argument("command", nargs=-1, required=True)
@click.option(
    "--ttl",
    type=click.IntRange(1, 86_400),
    default=10,
    show_default=True,
    metavar="SECONDS",
    help="How long the lock outlives this process.",
)
@click.option("--wait", "wait_seconds", type=Seconds(86_400), help="Wait no longer for the lock.")
@click.option("--no-wait", is_flag=True, help="Give up at once if the lock is held.")
@cluster_options
def lock(
    cluster: Cluster,
    as_json: bool,
    name: str,
    command: tuple[str, ...],
    ttl: int,
    wait_seconds: float | None,
    no_wait: bool,
) -> int:
    """Wait for the lock NAME, run COMMAND, and exit with its code. Put -- before COMMAND.

    RAFT_LOCK_TOKEN has the token. If the lease cannot be renewed, COMMAND and its children get
    SIGTERM, and SIGKILL a fifth of the ttl later; the exit code is 76. It is 75 if the lock was not
    granted in time. The cluster needs machine = "coordination".
    """
    del as_json
    if no_wait and wait_seconds:
        raise click.UsageError("give --wait or --no-wait, not both")
    with interruptible(), cluster.coordination() as door, door.lease(ttl) as lease:
        wanted, hold = door.lock(name, lease=lease), None
        with suppress(Timeout):
            hold = wanted.try_acquire() if no_wait else wanted.acquire(wait_seconds)
        if hold is None:
            click.echo(f"raft: the lock {name!r} was not granted", err=True)
            return NOT_GRANTED
        try:
            with _running(command, hold.token) as child:
                return _supervise(child, lease)
        except OSError as error:
            click.echo(f"raft: cannot run {command[0]}: {error.strerror}", err=True)
            return NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN


@contextmanager
def _running(command: tuple[str, ...], token: int) -> Iterator[subprocess.Popen[bytes]]:
    """Start the command in a group of its own, which gets our signals and dies with us."""
    keeper: Any = subprocess.Popen(  # noqa: S603 -- A constant.
        ["/bin/sh", "-c", KEEPER], stdin=subprocess.PIPE, bufsize=0, start_new_session=True
    )
    with keeper:
        environment = {**os.environ, "RAFT_LOCK_TOKEN": str(token)}
        child = subprocess.Popen(command, env=environment, start_new_session=True)  # noqa: S603
        keeper.stdin.write(b"%d\n" % child.pid)
        for number in PASSED_ON:
            signal.signal(number, lambda number, _: _signal(child, number))
        # Ctrl-Z would stop the renewals, and not the command.
        signal.signal(signal.SIGTSTP, signal.SIG_IGN)
        yield child
        with suppress(BrokenPipeError):
            keeper.stdin.write(b"\n")


def _signal(child: subprocess.Popen[bytes], number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(child.pid, number)


def _supervise(child: subprocess.Popen[bytes], lease: Any) -> int:
    stop_seconds = lease.seconds / 5
    while not lease.is_lost and lease.seconds_left > stop_seconds:
        if child.returncode is not None:
            return child.returncode if child.returncode >= 0 else 128 - child.returncode
        with suppress(subprocess.TimeoutExpired):
            child.wait(LOOK_SECONDS)
    _signal(child, signal.SIGTERM)
    with suppress(subprocess.TimeoutExpired):
        child.wait(max(0, min(stop_seconds, lease.seconds_left)))
    _signal(child, signal.SIGKILL)
    child.wait()
    click.echo("raft: the lease could not be renewed, so the command was ended", err=True)
    return LOST
