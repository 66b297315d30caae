"""A child process of `raft worker` that renews its lease while its threads starve its reactor.

CPython gives the GIL to any waiting thread, and the reactor needs it again after each system call.
So many threads whose calls each hold the GIL briefly can delay a renewal for longer than the lease.
Only another process is safe from that.

The worker's reactor reports its lease through a pipe. While several jobs run in threads, the child
renews that lease too. After the last report, it goes on for one lease per thread, so a worker that
hangs still loses its jobs. It does nothing for a worker that is dead or stopped by a signal.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import IO, Any, Final, NamedTuple, cast

import msgspec
from attrs import evolve

from raft.cli.cluster_options import Cluster
from raft.coordination.leases import RENEWALS
from raft.runtime.application_log import logger

LEAST_THREADS: Final = 2
"""A single thread starves the reactor only with one long call, which may be a hang."""
_MAIN: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.stdin.buffer.readline()); "
    f"from {__name__} import main; main()"
)


class LeaseReport(NamedTuple):
    """The worker's lease, its number of jobs in threads, and when the child has heard of them."""

    lease: int
    thread_count: int
    heard_at: float

    def needs_renewal(self, lease_seconds: float, now: float) -> bool:
        """Return whether threads may starve the worker, and can explain the age of this report."""
        is_recent = now - self.heard_at < lease_seconds * self.thread_count
        return is_recent and self.thread_count >= LEAST_THREADS


class LeaseKeeper:
    """The worker's side. Use it in the reactor's thread only."""

    def __init__(self, reactor: Any, cluster: Cluster, lease_seconds: float) -> None:
        self._reactor, self._interval = reactor, lease_seconds / RENEWALS
        self._state = self._reported = 0, 0
        self._process = subprocess.Popen(  # noqa: S603
            [sys.executable, "-P", "-c", _MAIN],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            bufsize=0,
            # The signal that stops the worker must not end its keeper while jobs are running.
            start_new_session=True,
        )
        self._pipe = cast("IO[bytes]", self._process.stdin)
        settings = msgspec.json.encode((evolve(cluster, expected=None), lease_seconds))
        self._pipe.write(b"%s\n%s\n" % (json.dumps(list(map(str, sys.path))).encode(), settings))
        os.set_blocking(self._pipe.fileno(), False)
        self._timer = reactor.callLater(self._interval, self._repeat)

    def note(self, lease: int, thread_count: int) -> None:
        """Hear of the number of jobs in threads, before a further one begins."""
        self._state = lease, thread_count
        if lease != self._reported[0] or thread_count > self._reported[1]:
            self._report()

    def _repeat(self) -> None:
        self._timer = self._reactor.callLater(self._interval, self._repeat)
        self._report()

    def _report(self) -> None:
        self._reported = self._state
        try:
            if not self._pipe.closed:
                self._pipe.write(b"%d %d\n" % self._state)
        except OSError:
            self._pipe.close()
            logger("raft.worker").warning(
                "The process that renews this worker's lease has ended, so handlers that hold the "
                "GIL may make the worker lose its jobs; restart the worker"
            )

    def close(self) -> None:
        """End the child process."""
        self._timer.cancel()
        self._pipe.close()
        self._process.kill()
        self._process.wait()


def _is_stopped(pid: int) -> bool:
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b") ")[2][:1] in (b"T", b"t")
    return False


def main() -> None:
    """Run the child process, until the worker closes the pipe or ends."""
    from twisted.internet import reactor
    from twisted.internet.task import LoopingCall

    # systemd sends this signal to all processes of a service.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    cluster, lease_seconds = msgspec.json.decode(
        sys.stdin.buffer.readline(), type=tuple[Cluster, float]
    )
    client = cluster.client(reactor, sessions=False, timeout_seconds=lease_seconds / 2)
    worker, report = os.getppid(), LeaseReport(0, 0, 0.0)

    def listen() -> None:
        nonlocal report
        for line in sys.stdin.buffer:
            lease, thread_count = map(int, line.split())
            report = LeaseReport(lease, thread_count, time.monotonic())
        os._exit(0)

    def renew() -> None:
        if os.getppid() != worker:
            # A process that a handler has forked may keep the pipe open.
            os._exit(0)
        if report.needs_renewal(lease_seconds, time.monotonic()) and not _is_stopped(worker):
            # The worker reports an outage itself, and the next attempt follows anyway.
            client.write(["renew", [report.lease]]).addErrback(lambda _: None)

    threading.Thread(target=listen, daemon=True).start()
    LoopingCall(renew).start(lease_seconds / RENEWALS)
    reactor.run(installSignalHandlers=False)  # type: ignore[call-arg]
