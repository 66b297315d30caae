"""Counts the instructions and system calls of one operation in the nodes and the client.

    python benchmarks/peers/instructions.py [W3n W4l W4p W4c W1 W5 ...] [--against CHECKOUT]

It needs Linux and valgrind. Three nodes and a client run under callgrind. They read the time from a
file that this program advances, and it lets their reactors run one at a time, in a fixed order. So
a slow or busy host does not change what they do.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import select
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager, suppress
from pathlib import Path
from typing import Any

import checkouts
from attrs import define
from instructions_process import WORKLOADS, shared_time
from systems import CannotRun, started

from raft.testing.processes import ProcessCluster

ROUND_SECONDS = 0.002
"""How far the clock advances in each round, which decides the share of heartbeats in the counts."""
STEP_SECONDS = 0.02
"""How far it advances at a time while the cluster starts."""
START_SECONDS = 4.0
"""The time on the clock after which a new cluster has done the work of its start."""
TIMEOUT_SECONDS = 300.0
ROLES = ("leader", "client", "follower", "follower")
"""Of the processes that have something to do, the first in this order runs."""

SYSTEM_CALL = re.compile(rb"SYSCALL\[[\d,]+\]\( *(\d+)\) (?!\.\.\.)(?:sys_)?(\w*)")
"""The number of a call in valgrind's trace, and its name if valgrind gives that."""


Counts = dict[str, Counter[str]]
"""For each role and for `all` processes: the `instructions`, and each system call by its name."""


@define
class Process:
    """A node or the client.

    Attributes:
        connection: a byte on it lets the reactor run until it is idle again.
        poller: the reactor's epoll descriptor, which is readable if a socket has an event.
        due: the time of the reactor's next timer while it waits for that byte, and otherwise 0.
        turns: the number of bytes that were sent.
    """

    pid: int
    connection: socket.socket
    poller: int
    due: Any
    turns: int = 0

    def has_work(self, now: float) -> bool:
        """Return whether the reactor is waiting, and has an event or a due timer."""
        return bool(self.due[0]) and (self.due[0] <= now or is_readable(self.poller))

    def run(self) -> None:
        """Let the process run until it is idle."""
        self.due[0] = 0
        self.turns += 1
        self.connection.send(b".")
        self.wait_until_idle()

    def wait_until_idle(self) -> None:
        """Return when all threads sleep, and none has run between two looks."""
        deadline, before = time.monotonic() + TIMEOUT_SECONDS, ""
        while time.monotonic() < deadline:
            threads = list(Path(f"/proc/{self.pid}/task").iterdir())
            with suppress(FileNotFoundError, ProcessLookupError):
                text = "".join((each / "status").read_text() for each in threads)
                states = set(re.findall(r"State:\s+(\w)", text))
                if "Z" in states:
                    raise CannotRun("a process has ended")
                if states != {"S"}:
                    time.sleep(0.001)
                elif text == before:
                    return
                before = text
        raise CannotRun("a process does not become idle")


def is_readable(file: Any) -> bool:
    """Return whether a read would not block."""
    return bool(select.select([file], [], [], 0)[0])


@define
class Cluster:
    """Three nodes and their client. After `settle`, `processes` has the order of `ROLES`."""

    place: Path
    now: Any
    processes: dict[str, Process]
    client: Any

    def advance(self, seconds: float) -> None:
        """Advance the clock, and run the processes until none has anything to do."""
        self.now[0] += seconds
        while ready := [each for each in self.processes.values() if each.has_work(self.now[0])]:
            ready[0].run()

    def ask(self, request: str) -> str:
        """Send a line to the client, and return its answer. A failed call ends the client."""
        self.advance(ROUND_SECONDS)
        print(request, file=self.client.stdin, flush=True)
        seconds = 0.0
        while True:
            # A blocking client does not wait for its turn.
            self.processes["client"].wait_until_idle()
            if is_readable(self.client.stdout):
                return str(self.client.stdout.readline().strip())
            self.advance(seconds)
            seconds = ROUND_SECONDS

    def settle(self, machine: str) -> str:
        """Write until the cluster's start is over, and return the leader."""
        for each in self.processes.values():
            each.wait_until_idle()
        leader = self.ask("leader")
        self.processes = {id: self.processes[id] for id in (leader, "client", *self.processes)}
        for _ in range(round(START_SECONDS / STEP_SECONDS)):
            self.ask(next(name for name, it in WORKLOADS.items() if it.machine == machine))
            self.advance(STEP_SECONDS)
        return leader

    def control(self, *command: str) -> None:
        """Give a command to callgrind in each process."""
        for each in self.processes.values():
            words = ["vgdb", f"--vgdb-prefix={self.place}/vgdb", f"--pid={each.pid}", *command]
            subprocess.run(words, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
            each.wait_until_idle()

    def count(self, name: str, rounds: int) -> Counts:
        """Warm up, and return the counts of one operation of the workload `name`."""
        for _ in range(1 + rounds // 5):
            self.ask(name)
        self.control("zero")
        offsets = {}
        for each in self.processes.values():
            offsets[each.pid] = (self.place / f"calls.{each.pid}").stat().st_size
            each.turns = 0
        for _ in range(rounds):
            self.ask(name)
        self.control("dump")
        operations = rounds * WORKLOADS[name].at_once
        counts: Counts = {role: Counter() for role in (*ROLES, "all")}
        for role, each in zip(ROLES, self.processes.values(), strict=True):
            found = system_calls(self.place / f"calls.{each.pid}", offsets[each.pid])
            lines = rounds if role == "client" else 0
            found -= Counter(read=each.turns + lines, write=lines)
            (dump,) = self.place.glob(f"dump.{each.pid}.*")
            found["instructions"] = int(dump.read_text().rpartition("totals:")[2])
            dump.replace(self.place / f"{name}.{role}.callgrind")
            for key, total in found.items():
                counts[role][key] += total / operations / ROLES.count(role)
                counts["all"][key] += total / operations
        return counts


def system_calls(trace: Path, offset: int) -> Counter[str]:
    """Count the calls in valgrind's trace from `offset` on."""
    calls = SYSTEM_CALL.findall(trace.read_bytes(), offset)
    found = Counter((name or b"#" + number).decode() for number, name in calls)
    # Only under valgrind is this a system call.
    del found["clock_gettime"]
    return found


def program(place: Path) -> list[str]:
    """Return the command that starts a process in `place` under callgrind."""
    words = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--trace-syscalls=yes"]
    words += ["--log-file=calls.%p", "--callgrind-out-file=dump.%p", f"--vgdb-prefix={place}/vgdb"]
    return [*words, sys.executable, str(checkouts.HERE / "instructions_process.py")]


def accept(stack: ExitStack, listener: socket.socket, place: Path) -> Process:
    """Return the next process that has started."""
    connection = stack.enter_context(listener.accept()[0])
    pid, (poller,), _, _ = socket.recv_fds(connection, 16, 1)
    stack.callback(os.close, poller)
    return Process(int(pid), connection, poller, shared_time(place / f"due.{int(pid)}"))


@contextmanager
def running(place: Path, checkout: Path, machine: str) -> Iterator[Cluster]:
    """Start the processes with the code of `checkout`, and kill them at the end of the block."""
    nodes = ProcessCluster(place, machine=machine)
    now = shared_time(place / "now")
    now[0] = time.time()
    with ExitStack() as stack, checkouts.code_of(checkout):
        stack.callback(nodes.destroy)
        listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        with chdir(place):  # The path of a socket must be short.
            listener.bind("turns")
        listener.listen()
        listener.settimeout(TIMEOUT_SECONDS)
        try:
            processes = {}
            for id, node in nodes.nodes.items():
                node.program = program(place)
                node.start()
                processes[id] = accept(stack, listener, place)
            words = [*program(place), "client", *nodes.addresses]
            client = stack.enter_context(started(words, place))
            processes["client"] = accept(stack, listener, place)
            yield Cluster(place, now, processes, client)
        except (CannotRun, OSError, subprocess.SubprocessError) as error:
            ends = (each.read_text()[-500:] for each in sorted(place.glob("*.log")))
            raise CannotRun("\n".join([str(error), *ends])) from error


def measure(place: Path, checkout: Path, names: list[str], scale: float) -> dict[str, Counts]:
    """Return the counts of each workload. Those with the same state machine share a cluster."""
    found = {}
    for machine in dict.fromkeys(WORKLOADS[name].machine for name in names):
        own = [name for name in names if WORKLOADS[name].machine == machine]
        with running(place / own[0], checkout, machine) as cluster:
            leader = cluster.settle(machine)
            cluster.control("instrumentation", "on")
            for name in own:
                found[name] = cluster.count(name, max(1, round(WORKLOADS[name].rounds * scale)))
            if cluster.ask("leader") != leader:
                raise CannotRun("the leader has changed")
    return found


def summary(counts: Counter[str]) -> dict[str, Any]:
    """Return the instructions, all system calls, and those with a share of at least 2 %."""
    calls = {key: count for key, count in counts.most_common() if key != "instructions"}
    total = sum(calls.values())
    frequent = {key: round(count, 3) for key, count in calls.items() if count >= total / 50}
    return {"instructions": round(counts["instructions"]), "calls": round(total, 3), **frequent}


def main() -> None:
    """Measure, and print one JSON object for each workload and role."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workloads", nargs="*", default=list(WORKLOADS))
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the rounds")
    parser.add_argument("--profiles", type=Path, help="a directory for callgrind's profiles")
    checkouts.add_option(parser)
    given = parser.parse_args()
    if unknown := set(given.workloads) - WORKLOADS.keys():
        parser.error(f"no workload {min(unknown)}; choose from {', '.join(WORKLOADS)}")
    if shutil.which("valgrind") is None:
        raise CannotRun("no valgrind in PATH: install the package valgrind")
    os.environ["PYTHONHASHSEED"] = "0"
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    # On one core and with this policy, a thread that is woken waits for the one that woke it.
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    with tempfile.TemporaryDirectory() as root:
        chosen = given.workloads, given.scale
        ours = measure(Path(root, "ours"), checkouts.THIS_CHECKOUT, *chosen)
        theirs = given.against and measure(Path(root, "theirs"), given.against, *chosen)
        if given.profiles:
            given.profiles.mkdir(parents=True, exist_ok=True)
            for each in Path(root).glob("ours/*/*.callgrind"):
                shutil.copy(each, given.profiles)
    for name, roles in ours.items():
        for role, counts in roles.items():
            row = {"workload": name, "process": role, "ours": summary(counts)}
            if theirs:
                row["theirs"] = summary(other := theirs[name][role])
                row["ratio"] = round(counts["instructions"] / other["instructions"], 3)
            print(json.dumps(row))


if __name__ == "__main__":
    try:
        main()
    except CannotRun as error:
        raise SystemExit(str(error)) from None
