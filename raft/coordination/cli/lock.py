"""raft lock: run a command while this process holds a lock.

`raft.coordination.cli.lock_guard` implements the helper processes that supervise the command.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import click
from attrs import Factory, define, evolve

from raft.cli.cluster_options import (
    DEFAULT_ENDPOINTS,
    Cluster,
    Interrupted,
    Seconds,
    cluster_options_with,
    interruptible,
)
from raft.cli.waiting import waiting
from raft.coordination.cli import lock_guard
from raft.coordination.cli.group import coordination_of
from raft.coordination.cli.lock_guard import CATCHABLE, Channel, now, wait_for
from raft.errors import RaftError, Timeout

NOT_GRANTED, LOST = 75, 76
POLL_SECONDS: Final = 0.02
LEAST_OPEN_SECONDS: Final = 1.0
"""The time to reach the cluster, however short `--wait` is."""

_OWN_SIGNALS: Final = "CHLD CONT TSTP TTIN TTOU PIPE XFSZ URG ABRT BUS EMT FPE ILL SEGV SYS TRAP"
"""Signals that are not forwarded: job control, and the kernel's signals about this process."""
PASSED_ON: Final = CATCHABLE - {getattr(signal, f"SIG{name}", 0) for name in _OWN_SIGNALS.split()}


class LockCommand(click.Command):
    """A click command that never mistakes an argument of COMMAND for one of its own options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Reject an option-like word after the start of COMMAND, unless `--` precedes COMMAND."""
        options = (each for each in self.params if isinstance(each, click.Option))
        takes_value = {name for each in options if not each.is_flag for name in each.opts}
        words, positionals = iter(() if ctx.resilient_parsing else args), []
        for word in words:
            if not word.startswith("-") or word == "-":
                positionals.append(word)
            elif len(positionals) > 1:
                name, program, *_ = positionals
                raise click.UsageError(
                    f"{word} could be for raft lock or for {program}; put -- before the command: "
                    f"raft lock {name} [OPTIONS] -- {program} ...",
                    ctx,
                )
            elif word == "--":
                # With an unset variable for NAME, the command's first word would take its place.
                if not positionals:
                    raise click.UsageError("put the lock's NAME before --", ctx)
                break
            elif word in takes_value:
                next(words, None)
        return super().parse_args(ctx, args)


@click.command(cls=LockCommand)
@click.argument("name")
@click.argument("command", nargs=-1, required=True)
@click.option(
    "--ttl",
    type=click.IntRange(1, 86_400),
    default=10,
    show_default=True,
    metavar="SECONDS",
    help="The lease's time to live: how long the lock stays held if this process dies.",
)
@click.option(
    "--wait",
    "wait_seconds",
    type=Seconds(86_400),
    help="Give up if the lock is not granted within this many seconds.",
)
@click.option("--no-wait", is_flag=True, help="Give up at once if the lock is held.")
@click.option(
    "--leave-children",
    is_flag=True,
    help="Release the lock when COMMAND itself exits, and leave its background processes running.",
)
@cluster_options_with(
    verifies=False,
    timeout_help="The seconds to reach the cluster; 3 by default. For the lock, see --wait.",
)
def lock(
    cluster: Cluster,
    as_json: bool,
    name: str,
    command: tuple[str, ...],
    ttl: int,
    wait_seconds: float | None,
    no_wait: bool,
    leave_children: bool,
) -> int:
    """Wait for the lock NAME, run COMMAND, and exit with its code. Put -- before COMMAND.

    The lock is held until COMMAND and all its descendants have exited. The environment variable
    RAFT_LOCK_TOKEN holds the fencing token. If the lease cannot be renewed, the processes get
    SIGTERM, then SIGKILL a fifth of the ttl later, and the exit code is 76. The exit code is 75 if
    the lock was not granted in time. The cluster needs machine = "coordination", or a Durable
    class.
    """
    del as_json
    if no_wait and wait_seconds:
        raise click.UsageError("give --wait or --no-wait, not both")
    _warn_of_another_cluster(cluster)
    job = Job(name, command, leave_children)
    cluster = _verified_within(cluster, wait_seconds)
    try:
        with (
            interruptible(job.ignored),
            coordination_of(cluster) as locks,
            locks.lease(ttl) as lease,
        ):
            wanted, hold = locks.lock(name, lease=lease), None
            with suppress(Timeout), waiting(f"the lock {name!r}", wait_seconds):
                hold = wanted.try_acquire() if no_wait else wanted.acquire(wait_seconds)
            if hold is None:
                click.echo(f"raft: the lock {name!r} was not granted", err=True)
                return NOT_GRANTED
            code = job.run(hold.token, lease)
    except Timeout as error:
        raise click.ClickException(f"{error} --timeout gives the cluster more time.") from error
    except Interrupted as interruption:
        if interruption.number == signal.SIGINT:
            _die_of_sigint()
        raise
    if job.was_interrupted and code == 128 + signal.SIGINT:
        _die_of_sigint()
    return code


def _warn_of_another_cluster(cluster: Cluster) -> None:
    """Warn if `raft` in COMMAND would use another cluster than the lock, which may be intended."""
    given, config, context = map(os.getenv, ("RAFT_ENDPOINTS", "RAFT_CONFIG", "RAFT_CONTEXT"))
    with suppress(RaftError, OSError, click.UsageError):
        path = Path(config) if config and not given else None
        other = Cluster.chosen((given or "").split(), path, None, False, context or None).endpoints
        ours = {each.removeprefix("tcp:") for each in cluster.endpoints}
        if other != DEFAULT_ENDPOINTS and ours.isdisjoint(it.removeprefix("tcp:") for it in other):
            said = f"`raft` in the command will use {other[0]}, which may be another cluster"
            click.echo(f"raft: warning: {said}; RAFT_ENDPOINTS chooses both", err=True)


def _verified_within(cluster: Cluster, seconds: float | None) -> Cluster:
    """Verify `cluster`, and limit its timeout, so that opening the lease ends within `seconds`."""
    if not seconds:
        return cluster.verified()
    deadline = now() + seconds

    def limited() -> Cluster:
        left = max(round(deadline - now(), 1), LEAST_OPEN_SECONDS)
        return evolve(cluster, timeout_seconds=min(cluster.timeout_seconds, left))

    limited().verified()
    return limited()


def _die_of_sigint() -> None:
    """Die of SIGINT, so that a calling shell aborts its script; after an exit it would continue."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)


def _ignored_signals() -> list[int]:
    """Return the signals that the caller ignores. Python itself ignores SIGPIPE and SIGXFSZ."""
    candidates = CATCHABLE - {signal.SIGPIPE, signal.SIGXFSZ}
    return [number for number in candidates if signal.getsignal(number) is signal.SIG_IGN]


@define(eq=False)
class Job:
    """The user's command, which this process controls through the guard process.

    Create it before installing any signal handler, because it records which signals are ignored.

    Attributes:
        was_interrupted: whether this process received SIGINT while the command ran.
    """

    lock_name: str
    command: Sequence[str]
    leaves_children: bool
    ignored: Collection[int] = Factory(_ignored_signals)
    was_interrupted: bool = False
    _signals: deque[int] = Factory(deque)

    def run(self, token: int, lease: Any) -> int:
        """Run the command until none of its processes is left; return the exit code.

        `token` is the fencing token to pass to it. The code is the command's own, 128 plus the
        number of a signal that killed it, or `LOST` if it had to be terminated. With
        `leaves_children`, only the command itself is waited for.
        """
        for number in PASSED_ON:
            signal.signal(number, self._queue_signal)
        near, far = socket.socketpair()
        with near:
            with far:
                guard = _start_guard(far.fileno())
            channel = Channel(near)
            channel.send(self._order(token, lease))
            reports = self._attend(channel, lease)
        guard.wait()
        match reports:
            case [int(status), *_]:
                return status if status >= 0 else 128 - status
            case [cause, *_]:
                message = f"{cause}, so the command was terminated"
            case _:
                message = (
                    "both helper processes of raft lock have died; the command may still be running"
                )
        with suppress(OSError):
            click.echo(f"raft: {message}", err=True)
        return LOST

    def _queue_signal(self, number: int, _: object) -> None:
        self.was_interrupted |= number == signal.SIGINT
        self._signals.append(number)

    def _order(self, token: int, lease: Any) -> dict[str, object]:
        from raft.coordination.enclosing import VARIABLE, enclosing_holds

        environment = {**_environment(), b"RAFT_LOCK_TOKEN": b"%d" % token}
        # A child that outlives the command may wait for this lock.
        if not self.leaves_children:
            holds = enclosing_holds() | {self.lock_name: token}
            environment[VARIABLE.encode()] = json.dumps(holds).encode()
        return {
            "command": [os.fsencode(word).decode("latin-1") for word in self.command],
            "environment": {
                name.decode("latin-1"): value.decode("latin-1")
                for name, value in environment.items()
            },
            "ignored": list(self.ignored),
            "blocked": list(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
            "deadline": _deadline(lease),
            "grace_seconds": _grace_seconds(lease),
            "leaves_children": self.leaves_children,
        }

    def _attend(self, channel: Channel, lease: Any) -> list[int | str]:
        """Send deadlines and signals to the guard until it has ended; return its reports."""
        reports: list[int | str] = []
        sent = 0.0
        while not channel.is_closed:
            if abs((deadline := _deadline(lease)) - sent) > POLL_SECONDS:
                channel.send(["deadline", sent := deadline])
            wait_for(channel, seconds=POLL_SECONDS)
            reports += channel.receive()
            while self._signals:
                channel.send(["signal", self._signals.popleft()])
        return reports


def _grace_seconds(lease: Any) -> float:
    return float(lease.seconds / 5)


def _deadline(lease: Any) -> float:
    """Return the time, on the guard's clock, by which all the command's processes must be gone."""
    # The clock is read first, so that a pause between the two readings makes the time earlier.
    read_at, seconds_left = now(), float(lease.seconds_left)
    return read_at + (min(seconds_left, _grace_seconds(lease)) if lease.is_lost else seconds_left)


def _start_guard(descriptor: int) -> subprocess.Popen[bytes]:
    """Start the guard, which inherits the socket `descriptor` and all inheritable descriptors."""
    inherited = [descriptor]
    for each in map(int, os.listdir("/dev/fd")) if os.path.isdir("/dev/fd") else range(1024):
        with suppress(OSError):
            if os.get_inheritable(each):
                inherited.append(each)
    words = [sys.executable, "-P", "-S", lock_guard.__file__, str(descriptor)]
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, CATCHABLE)
    try:
        return subprocess.Popen(words, pass_fds=inherited)  # noqa: S603 -- This package's own file.
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _environment() -> dict[bytes, bytes]:
    """Return the caller's environment, without the LC_CTYPE that Python sets in the C locale."""
    environment = dict(os.environb)
    with suppress(OSError):
        entries = Path("/proc/self/environ").read_bytes().split(b"\0")
        environment.pop(b"LC_CTYPE", None)
        pairs = (entry.partition(b"=") for entry in entries)
        environment |= {name: value for name, _, value in pairs if name == b"LC_CTYPE"}
    return environment
