"""The cluster in which an incident happens, and what its operator can do."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from raft.blocking import BlockingClient
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE, ProcessCluster, start_process
from tests.integration.test_full_disk import Mounts, fill_up

WAIT_SECONDS = 40.0
ENCRYPTION = '\n[encryption]\nkey_file = "data.keys"\n'
NOTES, SHOP = "tests.integration.incidents.notes_machine:Notes", "shop:Shop"
COMPARED = NOTES.replace(":", ":Compared")
OF_A_BUSY_HOST = {"slow-call", "slow-reactor"}
GROUPS = "certs coordination data keys member timers upgrade".split()
MODES = "--accept-loss --all --dry-run --failing --free-log --migrate --replace --survey".split()
FIRST_RELEASE = """
from raft.objects import Durable, Table, command, convert_rows, migration

class Shop(Durable):
    prices: Table[str, str]

    @command
    def plan(self, method: str, seconds: int) -> None:
        self.start_timer(method, seconds, getattr(self, method))

    @command
    def copy(self) -> None:
        self.prices["copy"] = self.prices["original"]
"""
LARGE_WRITE = "write " + shlex.quote(json.dumps("x" * 100_000))


def until(condition, what):
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline, what()
        time.sleep(0.2)
    return found


def name_of(command):
    """Return the words of a printed command that say what it does."""
    words = command.split()
    return " ".join(words[: 3 if words[1] in GROUPS else 2])


def form_of(command):
    """Return the name of a printed command, with the options that make it do something else."""
    return " ".join([name_of(command), *(each for each in MODES if each in command.split())])


def commands_of(problem):
    return {name_of(each["run"]): each["run"] for each in problem["remedy"] if each["run"]}


def runs(*forms, machine=NOTES, leaves=()):
    """Declare the commands that an incident runs as printed. Its test fails if one is not run.

    It also fails if a problem remains at the end, other than those that the incident `leaves`.
    """

    def declared(incident):
        incident.forms, incident.machine = {f"raft {each}" for each in forms}, machine
        incident.leaves = leaves
        return incident

    return declared


class Scene:
    """The cluster `orders` in the working directory, and its operator."""

    def __init__(self, path: Path, machine: str):
        self.path, self.mounts, self.others = path, Mounts(), []
        settings = {"segment_bytes": 1 << 17}
        if machine == SHOP:
            settings["machine_path"] = str(path)
            (path / "shop.py").write_text(FIRST_RELEASE)
        self.machine = machine
        self.cluster = ProcessCluster(
            path, machine=machine, cluster="orders", tls=True, settings=settings
        )
        self.nodes = self.cluster.nodes
        self.placeholders = {
            "KEYS": "data.keys",
            "FILE": "saved.backup",
            "DIRECTORY": ".",
            "ADDRESS": self.nodes["node1"].address,
            "QUERY": "0",
            "new.toml": "node4.toml",
        }
        self.printed, self.followed = set(), set()
        self.seen, self.ended = set(), set()
        self.raft("keys new data.keys")
        for node in self.nodes.values():
            node.config_path.write_text(node.config_path.read_text() + ENCRYPTION)
        self.first_files = {id: it.config_path.read_text() for id, it in self.nodes.items()}
        endpoints = ",".join(self.cluster.addresses)
        self.raft(f"context set orders -e {endpoints} --certificate tls/admin.pem")
        self.raft("context use orders")

    def begin(self):
        self.cluster.start_processes()
        write = "data set prices first '\"1\"'" if self.machine == SHOP else "write '\"first\"'"
        self.raft(f"{write} -t 60")
        self.let_node1_lead()

    def let_node1_lead(self):
        # A transfer fails while node1 is still starting.
        until(lambda: not self.attempt("transfer node1")[1], self.report)

    def check_its_data(self):
        """Check that the cluster takes a write, and that each member has it and the first one."""
        if self.machine == SHOP:
            self.raft("""write '["plan", {"method": "copy", "seconds": 3600}]'""")
            assert "first" in self.raft("data scan prices")
            return
        self.raft("""write '"last"'""")
        notes = json.loads(self.raft("read 0"))
        assert (notes[0], notes[-1]) == ("first", "last")
        for member in json.loads(self.raft("member list --json"))["members"]:
            address = member["client_address"]
            until(lambda at=address: self.notes_of(at) == notes, lambda: "a member differs")

    def notes_of(self, address):
        return json.loads(self.raft(f"read 0 --consistency local -e {address}"))

    def deploy(self, release, *ids):
        def all_answer():
            status = self.status()
            return status["writes_work"] and not any("error" in it for it in status["nodes"])

        (self.path / "shop.py").write_text(release)
        self.restart(*ids)
        until(all_answer, self.report)

    def close(self):
        for each in self.others:
            each.kill()
            each.wait()
        self.cluster.destroy()
        self.mounts.unmount()

    def spawn(self, line):
        words = ["raft", *shlex.split(line.removeprefix("raft "))]
        return subprocess.Popen(
            words,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def attempt(self, line, meanwhile=lambda process: None):
        with self.spawn(line) as process:
            try:
                meanwhile(process)
                return process.communicate(timeout=2 * WAIT_SECONDS)[0], process.returncode
            finally:
                process.kill()

    def raft(self, line, fails=False):
        said, code = self.attempt(line)
        assert bool(code) == fails, f"{line}: {said}"
        return said

    def report(self):
        return self.attempt("status")[0]

    def status(self, options=""):
        return json.loads(self.attempt(f"status --json {options}")[0])

    def problems(self, options=""):
        return self.status(options)["problems"]

    def all_of(self, kind):
        return [each for each in self.problems() if each["kind"] == kind]

    def problem(self, kind, options=""):
        """Wait for a problem of this kind, and return it."""
        self.seen.add(kind)
        return until(
            lambda: next((it for it in self.problems(options) if it["kind"] == kind), None),
            lambda: f"no problem {kind}: {self.report()}",
        )

    def remedy(self, kind, options=""):
        """Return the commands that the status prints for a problem, by their names."""
        commands = commands_of(self.problem(kind, options))
        self.printed |= {form_of(it) for it in commands.values() if it.startswith("raft ")}
        return commands

    def follow(self, command, meanwhile=lambda process: None, fails=False):
        """Run a printed command, and return its output."""
        words = [self.placeholders.get(word, word) for word in shlex.split(command)]
        if words[0] == "twistd":
            self.start_as(words)
            return ""
        said, code = self.attempt(shlex.join(words), meanwhile)
        if code and "give --yes" in said:
            said, code = self.attempt(shlex.join([*words, "--yes"]), meanwhile)
        assert bool(code) == fails, f"{command}: {said}"
        self.followed.add(form_of(command))
        return said

    def follow_all(self, kind):
        for command in self.remedy(kind).values():
            self.follow(command)

    def start_as(self, words):
        process = start_process(words, self.path / "printed.log", None)
        if node := self.nodes.get(Path(words[-1]).stem):
            node.process = process
        self.others.append(process)

    def is_over(self, kind):
        """Wait until a leader no longer reports a problem. Without one, many would be hidden."""

        def is_gone():
            status = self.status()
            return status["leader"] and all(it["kind"] != kind for it in status["problems"])

        until(is_gone, self.report)
        self.ended |= self.seen & {kind}

    def is_well(self, *remaining):
        """Wait until writes work, and there is no problem but those `remaining`."""

        def is_clean():
            status = self.status()
            kinds = {each["kind"] for each in status["problems"]}
            return status["writes_work"] and kinds <= {*OF_A_BUSY_HOST, *remaining}

        until(is_clean, self.report)
        self.ended |= self.seen - {*remaining}

    def restart(self, *ids):
        self.stop(*ids)
        for id in ids:
            self.nodes[id].start()

    @contextmanager
    def busy(self):
        """Let a client write several times a second."""

        def write():
            while not is_done.wait(0.2):
                client.write("busy")

        is_done, admin = threading.Event(), self.cluster.credentials("admin")
        client = BlockingClient(self.cluster.addresses, tls=admin, timeout_seconds=30)
        with client, ThreadPoolExecutor() as threads:
            writing = threads.submit(write)
            try:
                yield
            finally:
                is_done.set()
            writing.result()

    def stop(self, *ids):
        for id in ids:
            self.nodes[id].destroy()

    def edit(self, id, old, new):
        path = self.nodes[id].config_path
        path.write_text(path.read_text().replace(old, new))

    def delete_members(self, id):
        path = self.nodes[id].config_path
        path.write_text(re.sub(r"(?m)^\[\[members\]\]\n(.+\n)*", "", path.read_text()))

    def wipe(self, id):
        self.stop(id)
        shutil.rmtree(self.nodes[id].data_directory)
        self.delete_members(id)
        self.nodes[id].start()

    def diverge(self, id):
        (flag := self.path / f"{id}.wrong-results").touch()
        self.raft("""write '"second"'""")
        self.problem("diverged")
        flag.unlink()

    def damage_what_node3_lacks(self, *ids):
        """Stop node3, and change a byte of an entry that it misses in the logs of these nodes."""
        self.stop("node3")
        self.raft(LARGE_WRITE)
        # After a restart, the nodes have that entry only on their disks.
        self.restart("node1", "node2")
        self.let_node1_lead()
        for id in ids:
            with min(self.nodes[id].data_directory.rglob("*.wal")).open("r+b") as file:
                (byte,) = os.pread(file.fileno(), 1, 50_000)
                os.pwrite(file.fileno(), bytes([byte ^ 1]), 50_000)

    def start_a_new_cluster(self):
        self.close()
        for marker in self.path.glob("*.bootstrapped"):
            marker.unlink()
        for node in self.nodes.values():
            shutil.rmtree(node.data_directory, ignore_errors=True)
            node.config_path.write_text(self.first_files[node.id])
        self.cluster.start_processes()
        until(lambda: not self.attempt("status")[1], lambda: "the new cluster does not start")

    def start_a_new_node(self):
        """Start node4, and return its client address."""
        port = free_base_port(4, PORTS_ABOVE)
        self.raft(f"init . --join 4 --base-port {port}")
        path = self.path / "node4.toml"
        path.write_text(path.read_text() + ENCRYPTION)
        self.start_as(["twistd", "-n", "--pidfile=", "raft", "--config", str(path)])
        return f"127.0.0.1:{port + 1004}"

    def rejoin(self, command, id):
        """Take the steps that the status gives in words around `raft rejoin`."""

        def start_when_told(process):
            said = ""
            while f"Start {id} now" not in said:
                line = process.stdout.readline()
                assert line, said
                said += line
            self.nodes[id].start()

        self.stop(id)
        self.delete_members(id)
        self.follow(f"{command} --yes", start_when_told)
        assert "first" in self.raft(f"read 0 --consistency local -e {self.nodes[id].address}")

    def fill(self, id):
        """Put a node on a small disk, and use that disk up with old log and another file."""
        self.move_to_a_small_disk(id)
        self.raft(f"snapshot {id}")
        self.use_up_the_disk(id)

    def move_to_a_small_disk(self, id):
        directory = self.nodes[id].data_directory
        self.stop(id)
        moved = directory.rename(directory.with_name("moved"))
        self.mounts.mount(directory, 4 << 20)
        shutil.copytree(moved, directory, dirs_exist_ok=True)
        self.nodes[id].start()
        for _ in range(6):
            self.raft(LARGE_WRITE)
        self.raft(f"member can-stop {'node2' if id == 'node3' else 'node3'} --wait 60")

    def use_up_the_disk(self, id):
        fill_up(self.nodes[id].data_directory / "ballast")
        for _ in range(2):
            self.raft(LARGE_WRITE)
        self.problem("disk-full")


@pytest.fixture
def scene(request, tmp_path, monkeypatch, pytestconfig):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAFT_CONTEXTS_FILE", str(tmp_path / "contexts.toml"))
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.setenv("RAFT_TIMEOUT", "20")
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath))
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    made = Scene(tmp_path, getattr(request, "param", NOTES))
    try:
        made.begin()
        yield made
    finally:
        made.close()
