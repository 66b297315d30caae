"""Faults of a real cluster with TLS, encryption and a saved context, and the way out of each.

An incident causes a problem, and types the commands that `raft status` prints for it, as a script
would. It replaces only the placeholders, and adds `--yes` if a command asks for consent.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.divergence import Divergence
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE, ProcessCluster, start_process
from tests.integration.test_full_disk import Mounts, fill_up

WAIT_SECONDS = 40.0
ENCRYPTION = '\n[encryption]\nkey_file = "data.keys"\n'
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
    return " ".join(words[: 3 if words[1] in ("member", "keys", "certs") else 2])


class Scene:
    """The cluster `orders` in the working directory, and its operator."""

    def __init__(self, path: Path):
        self.path, self.mounts, self.others = path, Mounts(), []
        settings = {"segment_bytes": 1 << 17}
        machine = "tests.integration.notes_machine:Notes"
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
        self.raft("keys new data.keys")
        for node in self.nodes.values():
            node.config_path.write_text(node.config_path.read_text() + ENCRYPTION)
        endpoints = ",".join(self.cluster.addresses)
        self.raft(f"context set orders -e {endpoints} --certificate tls/admin.pem")
        self.raft("context use orders")

    def begin(self):
        self.cluster.start_processes()
        self.raft("""write '"first"' -t 60""")
        self.raft("transfer node1 -t 30")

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

    def problems(self, options=""):
        return json.loads(self.attempt(f"status --json {options}")[0])["problems"]

    def problem(self, kind, options=""):
        """Wait for a problem of this kind, and return it."""
        return until(
            lambda: next((it for it in self.problems(options) if it["kind"] == kind), None),
            lambda: f"no problem {kind}: {self.raft('status')}",
        )

    def remedy(self, kind, options=""):
        """Return the commands that the status prints for a problem, by their names."""
        commands = [each["run"] for each in self.problem(kind, options)["remedy"] if each["run"]]
        self.printed |= {name_of(each) for each in commands if each.startswith("raft ")}
        return {name_of(each): each for each in commands}

    def follow(self, command, meanwhile=lambda process: None):
        """Run a printed command, and return its output."""
        words = [self.placeholders.get(word, word) for word in shlex.split(command)]
        if words[0] == "twistd":
            self.start_as(words)
            return ""
        said, code = self.attempt(shlex.join(words), meanwhile)
        if code and "give --yes" in said:
            said, code = self.attempt(shlex.join([*words, "--yes"]), meanwhile)
        assert code == 0, f"{command}: {said}"
        self.followed.add(name_of(command))
        return said

    def start_as(self, words):
        process = start_process(words, self.path / "printed.log", None)
        if node := self.nodes.get(Path(words[-1]).stem):
            node.process = process
        self.others.append(process)

    def is_over(self, kind):
        until(
            lambda: all(each["kind"] != kind for each in self.problems()),
            lambda: self.attempt("status")[0],
        )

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
        directory = self.nodes[id].data_directory
        self.stop(id)
        moved = directory.rename(directory.with_name("moved"))
        self.mounts.mount(directory, 4 << 20)
        shutil.copytree(moved, directory, dirs_exist_ok=True)
        self.nodes[id].start()
        for _ in range(6):
            self.raft(LARGE_WRITE)
        self.raft(f"member can-stop {'node2' if id == 'node3' else 'node3'} --wait 60")
        self.raft(f"snapshot {id}")
        fill_up(directory / "ballast")
        for _ in range(2):
            self.raft(LARGE_WRITE)
        self.problem("disk-full")


def a_node_is_down(scene):
    scene.stop("node3")
    scene.follow(scene.remedy("unreachable")["twistd -n"])
    scene.is_over("unreachable")
    scene.stop("node3")
    scene.start_a_new_node()
    scene.follow(scene.remedy("unreachable")["raft join"])


def most_nodes_are_down(scene):
    scene.stop("node2", "node3")
    scene.follow(scene.remedy("no-majority")["twistd -n"])
    scene.is_over("no-majority")
    scene.stop("node2")
    preview = scene.remedy("no-majority")["raft recover"]
    scene.stop("node1")
    scene.follow(preview)
    scene.follow(preview.replace("--dry-run", "--yes"))
    scene.nodes["node1"].start()
    scene.problem("no-spare")


def a_volume_is_lost(scene):
    scene.wipe("node3")
    scene.follow(scene.remedy("refused")["raft member replace"])
    scene.is_over("refused")
    scene.wipe("node3")
    scene.rejoin(scene.remedy("refused")["raft rejoin"], "node3")


def a_node_has_diverged(scene):
    node = scene.nodes["node3"]
    scene.stop("node3")
    directory = DataDirectory.claim(str(node.data_directory))
    directory.note_divergence(Divergence(2, True, 2, "01", "02", ("node1", "node2")))
    directory.release()
    node.start()
    scene.rejoin(scene.remedy("diverged")["raft rejoin"], "node3")
    (old,) = scene.path.glob("node3-data.before-rejoin-*")
    assert (old / "diverged").exists()


def a_node_was_removed(scene):
    scene.raft("member remove node3 --yes --cluster orders")
    scene.rejoin(scene.remedy("removed")["raft rejoin"], "node3")


def two_voters_are_left(scene):
    scene.raft("member demote node3")
    scene.follow(scene.remedy("no-spare")["raft member promote"])
    scene.is_over("no-spare")
    scene.raft("member remove node3 --yes --cluster orders")
    scene.start_a_new_node()
    scene.follow(scene.remedy("no-spare")["raft join"])


def a_new_node_waits(scene):
    address = scene.start_a_new_node()
    until(lambda: "node4" in scene.attempt(f"status -e {address}")[0], lambda: "no answer")
    both = f"-e {address},{scene.nodes['node1'].address} --certificate tls/admin.pem"
    scene.placeholders.clear()
    scene.follow(scene.remedy("no-cluster", both)["raft join"])


def all_nodes_differ(scene):
    scene.raft("""write '"random"'""")
    commands = scene.remedy("disputed")
    scene.follow(commands["raft backup"])
    scene.follow(commands["raft restore"])


def a_disk_is_full(scene):
    scene.fill("node3")
    until(lambda: scene.remedy("disk-full"), lambda: "no command is advised")
    command = scene.remedy("disk-full")["raft snapshot"]
    assert "MiB of old log" in scene.follow(command)
    scene.is_over("disk-full")
    # Now that the old log is gone, the command cannot help a second time.
    scene.raft("snapshot --free-log node3")
    fill_up(scene.nodes["node3"].data_directory / "more-ballast")
    for _ in range(3):
        scene.raft(LARGE_WRITE)
    scene.problem("disk-full")
    until(lambda: not scene.remedy("disk-full"), lambda: scene.raft("status"))
    said = scene.raft(command, fails=True)
    assert re.search("no space|still full", said), said
    for each in scene.nodes["node3"].data_directory.glob("*ballast"):
        each.unlink()


def directories_are_deleted(scene):
    shutil.rmtree(scene.nodes["node3"].data_directory)
    scene.start_a_new_node()
    scene.follow(scene.remedy("directory-lost")["raft join"])
    scene.is_over("directory-lost")
    assert scene.problem("removed")["node"] == "node3"
    scene.stop("node3")
    for id in ("node1", "node2"):
        shutil.rmtree(scene.nodes[id].data_directory)
    until(lambda: "raft backup" in scene.remedy("directory-lost"), lambda: "no backup is advised")
    commands = scene.remedy("directory-lost")
    scene.follow(commands["raft backup"])
    scene.close()
    for marker in scene.path.glob("*.bootstrapped"):
        marker.unlink()
    scene.cluster.start_processes()
    until(lambda: not scene.attempt("status")[1], lambda: "the new cluster does not start")
    scene.follow(commands["raft restore"])


def snapshots_fail(scene):
    (flag := scene.path / "no-snapshots").touch()
    scene.raft("snapshot node3", fails=True)
    command = scene.remedy("snapshot")["raft snapshot"]
    flag.unlink()
    scene.follow(command)


def a_node_has_moved(scene):
    place, port = scene.nodes["node3"].place, free_base_port(1, PORTS_ABOVE)
    scene.stop("node3")
    scene.delete_members("node3")
    for old, new in (place.peers, port + 1), (place.clients, port + 1001):
        scene.edit("node3", f":{old.rpartition(':')[2]}", f":{new}")
    scene.nodes["node3"].start()
    scene.follow(scene.remedy("moved")["raft member move"])


def a_node_is_held(scene):
    scene.stop("node3")
    scene.nodes["node3"].arguments.append("--hold")
    scene.nodes["node3"].start()
    command = scene.remedy("held")["twistd -n"]
    scene.stop("node3")
    scene.follow(command)
    scene.is_over("unreachable")


def a_node_does_not_encrypt(scene):
    scene.stop("node3")
    scene.edit("node3", ENCRYPTION, f"{ENCRYPTION}encrypt = false\n")
    scene.nodes["node3"].start()
    scene.placeholders["FILE"] = "data.keys"
    scene.follow(scene.remedy("unencrypted")["raft keys new"])
    scene.stop("node3")
    scene.edit("node3", "encrypt = false\n", "")
    scene.nodes["node3"].start()
    scene.is_over("unreachable")


@pytest.fixture
def scene(tmp_path, monkeypatch, pytestconfig):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RAFT_CONTEXTS_FILE", str(tmp_path / "contexts.toml"))
    monkeypatch.setenv("RAFT_TIMEOUT", "20")
    monkeypatch.setenv("PYTHONPATH", str(pytestconfig.rootpath))
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    made = Scene(tmp_path)
    try:
        made.begin()
        yield made
    finally:
        made.close()
