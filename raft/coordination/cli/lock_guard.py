"""The guard of `raft lock`: a program that keeps a command's processes within the lock's lease.

    raft lock             renews the lease, and sends its deadline and the signals that it gets
      relay               stays in the caller's process group, and so sees the group's signals
        supervisor        starts its own session, adopts orphans, and enforces the deadline
          COMMAND         in the caller's process group and session, with the caller's terminal

The supervisor outlives a SIGKILL or SIGSTOP of `raft lock` and of its whole group, and then ends
the command. The relay does the same if the supervisor is killed. Both begin with all signals
blocked.

Messages are lines of JSON on a socket. `raft lock` first sends the order, which describes the
command (see `Supervisor`), and then `["deadline", time]` and `["signal", number]` messages. When no
process is left, it receives one report: the command's `returncode`, or why the guard terminated it.

This file runs as a script without site packages, so it imports only the standard library.
"""

from __future__ import annotations

import errno
import json
import os
import select
import signal
import socket
import sys
import time
from contextlib import suppress
from typing import Any, Final, NoReturn

CANNOT_RUN, NOT_FOUND = 126, 127
STOP_SIGNALS: Final = frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT})
"""Signals that also go to the command's children. Any other goes only to the command itself."""
CATCHABLE: Final = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}

POLL_SECONDS: Final = 0.1
"""The longest single wait, because a system call's timeout pauses while the host is suspended."""

SCAN_SECONDS: Final = 1.0
"""How often to scan for descendants on a system where orphans cannot be adopted."""

LEASE_ENDED: Final = "the lease could not be renewed"
GUARD_KILLED: Final = "a helper process of raft lock was killed"

_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36


def now() -> float:
    """Read a clock that all processes share, and that counts while the host is suspended."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Channel:
    """A socket that carries one JSON message per line.

    Attributes:
        is_closed: whether the other side has closed the connection.
    """

    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.is_closed = False
        self._unread = b""

    def fileno(self) -> int:
        """Return the descriptor to wait for."""
        return self.connection.fileno()

    def send(self, message: object) -> None:
        """Send a message. A closed connection is ignored here, and detected by `receive`."""
        with suppress(ConnectionError):
            self.connection.sendall(json.dumps(message).encode() + b"\n")

    def receive(self) -> list[Any]:
        """Return the messages that have arrived, without waiting."""
        with suppress(BlockingIOError, ConnectionError):
            content = self.connection.recv(1 << 16, socket.MSG_DONTWAIT)
            self.is_closed = not content
            self._unread += content
        *lines, self._unread = self._unread.split(b"\n")
        return [json.loads(line) for line in lines]


def wait_for(*sources: Channel | int, seconds: float = POLL_SECONDS) -> None:
    """Wait until one of `sources` is readable. Unlike `select`, `poll` accepts high descriptors."""
    poller = select.poll()
    for source in sources:
        poller.register(source, select.POLLIN)
    poller.poll(1000 * max(0.0, seconds))


class Descendants:
    """The descendants of this process.

    On Linux, orphans become children of this process, so none can escape. Elsewhere a process is
    tracked only if `scan` saw it while its parent was alive.

    Attributes:
        statuses: the `returncode` of each watched child, by process id. The caller adds a child
            with the value None, and `reap` fills it in.
        adopts: whether orphans become children of this process.
    """

    def __init__(self) -> None:
        self.statuses: dict[int, int | None] = {}
        self.adopts = _prctl(_PR_SET_CHILD_SUBREAPER, 1)
        self._scanned_at = 0.0
        self._known: set[int] = set()

    def scan(self) -> dict[int, tuple[int, int]]:
        """Return the parent and the process group of each descendant, by process id.

        A parent comes before its children, because a script that is signalled after its child would
        continue with its next line.
        """
        table = _process_table()
        children: dict[int, list[int]] = {}
        for pid, (parent, _) in table.items():
            children.setdefault(parent, []).append(pid)
        found: dict[int, tuple[int, int]] = {}
        orphans = (pid for pid in self._known & table.keys() if table[pid][0] not in self._known)
        unvisited = [*children.get(os.getpid(), ()), *orphans]
        while unvisited:
            if (pid := unvisited.pop()) not in found:
                found[pid] = table[pid]
                unvisited += children.get(pid, ())
        self._known, self._scanned_at = set() if self.adopts else set(found), now()
        return found

    def reap(self) -> bool:
        """Reap the children that have exited, and return whether any descendant is left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if self.statuses.get(ended[0], 0) is None:
                    self.statuses[ended[0]] = os.waitstatus_to_exitcode(ended[1])
            has_children = True
        except ChildProcessError:
            has_children = False
        if not self.adopts and (not has_children or now() - self._scanned_at > SCAN_SECONDS):
            self.scan()
        return has_children or bool(self._known)

    def kill(self) -> None:
        """Kill all descendants, including those forked meanwhile, and wait until they are gone."""
        pause_seconds = 0.001
        while self.reap():
            for pid in self.scan():
                _signal(pid, signal.SIGKILL)
            time.sleep(pause_seconds)
            pause_seconds = min(2 * pause_seconds, POLL_SECONDS)


def _prctl(option: int, value: int) -> bool:
    """Call Linux's prctl(2) for this process, and return whether it succeeded."""
    with suppress(ImportError, OSError, AttributeError):
        import ctypes

        arguments = map(ctypes.c_ulong, (value, 0, 0, 0))
        return bool(ctypes.CDLL(None).prctl(option, *arguments) == 0)
    return False


def _process_table() -> dict[int, tuple[int, int]]:
    """Return the parent and the process group of every process of the host."""
    if not os.path.exists("/proc/self/stat"):
        return _table_of_ps()
    table = {}
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:
            # The program's name comes before these, in parentheses, and may hold anything.
            _, parent, group, *_ = file.read().rpartition(b")")[2].split()
            table[int(name)] = int(parent), int(group)
    return table


def _table_of_ps() -> dict[int, tuple[int, int]]:
    import subprocess

    words = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as ps:  # noqa: S603 -- A constant.
        rows = [map(int, line.split()) for line in ps.communicate()[0].splitlines()]
    return {pid: (parent, group) for pid, parent, group in rows if pid != ps.pid}


def _signal(pid: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


class Supervisor:
    """Runs the command, and terminates all its processes before the deadline.

    The order, which is the first message from `raft lock`, has these keys:

    - `command`, `environment`: the bytes of each string, decoded as Latin-1.
    - `ignored`, `blocked`: the signals to ignore and to block in the command.
    - `deadline`: the earliest time, by `now`, at which the lease may expire. SIGKILL is sent then.
    - `grace_seconds`: how long before the deadline SIGTERM is sent.
    - `leaves_children`: whether to finish when the command exits, even if descendants remain.
    """

    def __init__(self, order: dict[str, Any], relay: Channel) -> None:
        self._order, self._relay = order, relay
        self._deadline: float = order["deadline"]
        self._processes = Descendants()
        self._group = os.getpgrp()
        self._pid = 0
        self._is_stopping = False
        self._signalled: dict[int, set[int]] = {}
        """For each stop signal, the processes that received it while the command was running."""

    @property
    def _status(self) -> int | None:
        return self._processes.statuses[self._pid]

    def run(self) -> int | str:
        """Return the command's `returncode`, or the reason why it had to be terminated."""
        if self._seconds_left() <= 0:
            return LEASE_ENDED
        wakeup = _wake_at_sigchld()
        # Where `ps` lists the processes, the SIGCHLD of each `ps` would wake this loop again.
        sources = (self._relay, wakeup) if self._processes.adopts else (self._relay,)
        self._start()
        while True:
            is_running = self._processes.reap()
            self._take_messages()
            if self._relay.is_closed or now() >= self._deadline:
                self._processes.kill()
                return GUARD_KILLED if self._relay.is_closed else LEASE_ENDED
            if (status := self._status) is not None:
                if not is_running or (self._order["leaves_children"] and not self._is_stopping):
                    return LEASE_ENDED if self._is_stopping else status
                self._signal_survivors(status)
            if not self._is_stopping and self._seconds_left() <= 0:
                self._stop()
            wait_for(*sources, seconds=min(POLL_SECONDS, self._seconds_left()))
            with suppress(BlockingIOError):
                os.read(wakeup, 1 << 12)

    def _seconds_left(self) -> float:
        """Return the time until SIGTERM is due or, once it has been sent, until SIGKILL is due."""
        grace_seconds: float = 0.0 if self._is_stopping else self._order["grace_seconds"]
        return self._deadline - grace_seconds - now()

    def _start(self) -> None:
        self._pid = os.fork()
        if not self._pid:
            _execute(self._order)
        self._processes.statuses[self._pid] = None
        os.setsid()
        # The process group may have received these signals before the command was forked.
        for number in signal.sigpending() & STOP_SIGNALS:
            _signal(self._pid, number)

    def _stop(self) -> None:
        self._is_stopping = True
        for pid in self._processes.scan():
            _signal(pid, signal.SIGTERM)
            # A stopped process could not clean up.
            _signal(pid, signal.SIGCONT)

    def _take_messages(self) -> None:
        for message in self._relay.receive():
            match message:
                case ["deadline", deadline]:
                    # A renewal after SIGTERM comes too late.
                    self._deadline = (
                        min(deadline, self._deadline) if self._is_stopping else deadline
                    )
                case ["signal", number, group_has_it]:
                    self._forward(number, group_has_it)

    def _forward(self, number: int, group_has_it: bool) -> None:
        """Forward a signal so that each target process receives it exactly once."""
        found = self._processes.scan()
        if self._status is not None:
            orphans = {pid for pid, (parent, _) in found.items() if parent not in found}
            targets = set(found) if number in STOP_SIGNALS else orphans
        elif number in STOP_SIGNALS:
            # The command may keep children in other groups away from signals on purpose.
            groups = (self._group, self._pid)
            targets = {self._pid, *(pid for pid, (_, group) in found.items() if group in groups)}
            self._signalled[number] = targets
        else:
            targets = {self._pid}
        for pid, (_, group) in found.items():
            if pid in targets and not (group_has_it and group == self._group):
                _signal(pid, number)

    def _signal_survivors(self, status: int) -> None:
        """Forward the signal that killed the command to its descendants in other process groups.

        This applies only to a stop signal that was forwarded to the command, and skips processes
        that have received it already.
        """
        signalled, self._signalled = self._signalled, {}
        for number, pids in signalled.items():
            if status in (-number, 128 + number):
                for pid, (_, group) in self._processes.scan().items():
                    if pid not in pids and group != self._group:
                        _signal(pid, number)


def _wake_at_sigchld() -> int:
    """Return a descriptor that becomes readable when a child exits."""
    reading, writing = os.pipe()
    for descriptor in (reading, writing):
        os.set_blocking(descriptor, False)
    signal.set_wakeup_fd(writing, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
    return reading


def _find(name: bytes) -> bytes:
    """Search PATH for a program as a shell does, skipping directories that are not accessible."""
    if b"/" in name:
        return name
    paths = (os.path.join(os.fsencode(each), name) for each in os.get_exec_path())
    if files := list(filter(os.path.isfile, paths)):
        return next((each for each in files if os.access(each, os.X_OK)), files[0])
    raise FileNotFoundError


def _execute(order: dict[str, Any]) -> NoReturn:
    """Execute the command in this process, with the signal settings of `raft lock`'s caller."""
    code = CANNOT_RUN
    command = [each.encode("latin-1") for each in order["command"]]
    try:
        environment = {
            name.encode("latin-1"): value.encode("latin-1")
            for name, value in order["environment"].items()
        }
        # The last resort, if all processes of `raft lock` are killed at once.
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        for number in CATCHABLE:
            signal.signal(number, signal.SIG_IGN if number in order["ignored"] else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, order["blocked"])
        program = _find(command[0])
        try:
            os.execve(program, command, environment)  # noqa: S606 -- The user's command.
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
            # As execvp(3) does for a script without `#!`.
            os.execve(b"/bin/sh", [b"sh", b"--", program, *command[1:]], environment)  # noqa: S606
    except OSError as error:
        code = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN
        reason = os.strerror(error.errno or errno.ENOENT)
        if code == NOT_FOUND and b"/" in command[0] and os.path.isfile(command[0]):
            reason = "its interpreter is missing; check its first line, also for CRLF"
        os.write(2, b"raft: cannot run %s: %s\n" % (command[0], reason.encode()))
    finally:
        os._exit(code)


def _relay(messages: list[Any], wrapper: Channel, supervisor: Channel) -> None:
    """Forward the messages of `raft lock` to the supervisor until either of them exits."""
    while True:
        for message in messages:
            if message[0] == "signal":
                # The relay has the signal pending only if it was sent to the whole process group,
                # as Ctrl-C is.
                group_has_it = message[1] in signal.sigpending()
                if group_has_it:
                    signal.sigwait({message[1]})
                message.append(group_has_it)
            supervisor.send(message)
        if wrapper.is_closed or supervisor.is_closed:
            return
        wait_for(wrapper, supervisor, seconds=3600)
        messages = wrapper.receive()
        supervisor.receive()


def main(descriptor: int) -> None:
    """Read the order from the socket `descriptor`, run the command, and report its result."""
    os.set_inheritable(descriptor, False)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    wrapper = Channel(socket.socket(fileno=descriptor))
    while not (messages := wrapper.receive()):
        if wrapper.is_closed:
            return
        wait_for(wrapper)
    order, processes = messages.pop(0), Descendants()
    near, far = socket.socketpair()
    if not (pid := os.fork()):
        near.close()
        wrapper.send(Supervisor(order, Channel(far)).run())
        os._exit(0)
    far.close()
    # These signals arrived before the command was in the process group, so they must be forwarded.
    for number in signal.sigpending() & STOP_SIGNALS:
        signal.sigwait({number})
    with near:
        _relay(messages, wrapper, Channel(near))
    if os.waitpid(pid, 0)[1]:
        processes.kill()
        wrapper.send(GUARD_KILLED)
    wrapper.connection.close()


if __name__ == "__main__":
    try:
        main(int(sys.argv[1]))
    except OSError as problem:
        sys.exit(f"raft: the command cannot be supervised: {problem}")
