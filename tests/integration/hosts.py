"""A workstation and hosts on a network of their own, made of Linux namespaces.

Each host has its own address, processes, `/etc/raft`, `/opt/raft` and a small disk at
`/var/lib/raft`. All share the working directory, which replaces copying files between them.
They live in one user namespace, so the tests need no privileges and change nothing outside; the
user `raft` is a second name for root there. `systemctl`, `runuser` and `pip` are fakes.

Every namespace is held by a process that reads from the test's process, so all end with it.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

from attrs import Factory, define

COMMAND_SECONDS = 90
DISK_MIB = 160
PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
PYTHON = shlex.quote(sys.executable)
RAFT = f"{PYTHON} -P -c 'from raft.cli.main import main; main()'"
TWISTD = f"{PYTHON} -P -c 'from twisted.scripts.twistd import run; run()'"

BOOT = f"""
for directory in /etc /opt /var/lib; do
    mkdir -p real$directory own$directory
    mount --rbind $directory real$directory
    find "$PWD/real$directory" -mindepth 1 -maxdepth 1 \\
        ! -name raft ! -name systemd ! -name passwd -exec ln -s -t own$directory {{}} +
    mount --bind own$directory $directory
done
printf '%s:x:0:0::/:/bin/sh\\n' root raft > /etc/passwd
mkdir -p /etc/systemd/system /opt/raft/bin /var/lib/raft
mount -t tmpfs -o size={DISK_MIB}m,mode=700 disk /var/lib/raft
"""
"""Replaces three directories by ones with links to their content, to which the host can add."""

RUNUSER = 'test "$1 $2 $3" = "-u raft --" && shift 3 && exec "$@"'
INSTALLED = 'PYTHONPATH="$(cat /opt/raft/release):$PYTHONPATH"'
HOST_PROGRAMS = {
    "pip": 'test "$1" = install && cd "$2" && pwd > /opt/raft/release',
    "raft": f'{INSTALLED} exec {RAFT} "$@"',
    "twistd": f'{INSTALLED} exec {TWISTD} "$@"',
}
"""`pip install DIRECTORY` puts that directory before the package under test."""


class NoNamespaces(Exception):
    """This system does not let the test make them."""


@define
class Host:
    """A host or the workstation.

    Attributes:
        enter: the words that run a command on it.
    """

    holder: subprocess.Popen[str]
    enter: list[str]
    directory: Path
    variables: dict[str, str]

    def start(self, script: str) -> subprocess.Popen[str]:
        """Start a shell script, which ends at its first error; all its output is piped."""
        script = f"cd {shlex.quote(str(self.directory))}\n{script}"
        return _piped([*self.enter, "sh", "-ec", script], self.variables)

    def attempt(self, script: str) -> tuple[str, int]:
        """Run a shell script; return its output and its exit code."""
        with self.start(script) as process:
            try:
                return process.communicate(timeout=COMMAND_SECONDS)[0], process.returncode
            finally:
                process.kill()

    def run(self, script: str) -> str:
        """Run a shell script that must succeed; return its output."""
        printed, code = self.attempt(script)
        assert code == 0, f"{script}\nexit code {code}; it printed:\n{printed}"
        return printed

    def end(self) -> None:
        """End the namespaces, and with them every process of a host."""
        if self.holder.returncode is None:
            self.holder.communicate(timeout=COMMAND_SECONDS)


@define
class Site:
    """The network 10.0.0.0/24, on which host N has the address 10.0.0.N."""

    root: Path
    workstation: Host
    hosts: dict[int, Host] = Factory(dict)

    @classmethod
    def made_in(cls, root: Path) -> Site:
        """Return a site with only its workstation; raise `NoNamespaces` if there can be none."""
        (root / "work").mkdir()
        _write_programs(root / "bin", {"raft": f'exec {RAFT} "$@"'})
        fake = shlex.quote(str(Path(__file__).with_name("systemctl.py")))
        programs = {"systemctl": f'exec {PYTHON} -I {fake} "$@"', "runuser": RUNUSER}
        _write_programs(root / "host-bin", programs)
        network = (
            "ip link add name switch type bridge; ip address add 10.0.0.254/24 dev switch\n"
            "ip link set switch up; ip link add name probe type veth; ip link delete probe"
        )
        holder = _hold(["unshare", "--user", "--map-root-user", "--net"], network, root)
        variables = {"PATH": f"{root / 'bin'}:{PATH}"}
        variables["RAFT_CONTEXTS_FILE"] = str(root / "contexts.toml")
        return cls(root, Host(holder, _entering(holder), root / "work", variables))

    def boot(self, number: int) -> Host:
        """Add a host, on which the package under test is installed in /opt/raft."""
        (own := self.root / f"host{number}").mkdir()
        unshare = "unshare --net --mount --pid --kill-child".split()
        holder = _hold([*self.workstation.enter, *unshare], BOOT, own)
        enter = [*_entering(holder), "--mount", f"--pid=/proc/{holder.pid}/ns/pid_for_children"]
        variables = {"PATH": f"{self.root / 'host-bin'}:{PATH}", "JOURNAL": str(own / "journal")}
        host = self.hosts[number] = Host(holder, enter, self.workstation.directory, variables)
        _write_programs(own / "own/opt/raft/bin", HOST_PROGRAMS)
        self.workstation.run(
            f"ip link add name port{number} type veth peer name eth0 netns {holder.pid}\n"
            f"ip link set port{number} master switch up"
        )
        host.run(
            f"ip address add 10.0.0.{number}/24 dev eth0; ip link set eth0 up\n"
            "/opt/raft/bin/pip install /opt/raft"
        )
        return host

    def destroy(self, number: int) -> None:
        """Let a host die as in a power failure: it closes no connection, and its disk is lost."""
        self.workstation.run(f"ip link delete port{number}")
        self.hosts.pop(number).end()

    def journal(self, number: int) -> str:
        """Return all that the nodes of a host have logged."""
        path = self.root / f"host{number}" / "journal"
        return path.read_text() if path.exists() else ""

    def close(self) -> None:
        """End all hosts and the workstation."""
        for host in (*self.hosts.values(), self.workstation):
            host.end()


def _piped(words: list[str], variables: dict[str, str]) -> subprocess.Popen[str]:
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.Popen(words, env=os.environ | variables, text=True, **pipes)


def _hold(unshare: list[str], setup: str, directory: Path) -> subprocess.Popen[str]:
    # The shell waits for `cat`, and meanwhile reaps the orphans of its host.
    script = f"cd {shlex.quote(str(directory))}\n{setup}\nip link set lo up; echo ready; cat; exit"
    holder = _piped(["env", *unshare, "sh", "-ec", script], {"PATH": PATH})
    if (said := holder.stdout.readline()) != "ready\n":
        raise NoNamespaces(" ".join((said + holder.communicate()[0]).split()))
    return holder


def _entering(holder: subprocess.Popen[str]) -> list[str]:
    return ["nsenter", f"--target={holder.pid}", "--user", "--preserve-credentials", "--net"]


def _write_programs(directory: Path, scripts: dict[str, str]) -> None:
    directory.mkdir(exist_ok=True)
    for name, script in scripts.items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
