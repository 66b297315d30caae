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
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from raft.blocking import BlockingCoordination
from raft.ops.problems import problems
from raft.security.authority import Authority
from raft.security.names import Principal
from raft.storage.directory.data_directory import DataDirectory
from raft.storage.directory.divergence import Divergence
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE, ProcessCluster, start_process
from tests.integration.test_full_disk import Mounts, fill_up
from tests.ops.statuses import PROBLEMS

WAIT_SECONDS = 40.0
ENCRYPTION = '\n[encryption]\nkey_file = "data.keys"\n'
NOTES, SHOP = "tests.integration.notes_machine:Notes", "shop:Shop"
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
REMINDING_RELEASE = f"""{FIRST_RELEASE}
    @command
    def remind(self) -> None: ...
"""
MIGRATING_RELEASE = f"""{FIRST_RELEASE}
    @migration(2)
    def convert(self) -> None:
        convert_rows(self.prices, int)
""".replace("(Durable)", "(Durable, version=2)").replace("str, str]", "str, int]")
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


def runs(*forms, machine=NOTES):
    """Declare the commands that an incident runs as printed. Its test fails if one is not run."""

    def declared(incident):
        incident.forms, incident.machine = {f"raft {each}" for each in forms}, machine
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
        self.raft("keys new data.keys")
        for node in self.nodes.values():
            node.config_path.write_text(node.config_path.read_text() + ENCRYPTION)
        endpoints = ",".join(self.cluster.addresses)
        self.raft(f"context set orders -e {endpoints} --certificate tls/admin.pem")
        self.raft("context use orders")

    def begin(self):
        self.cluster.start_processes()
        write = "data set prices first '\"1\"'" if self.machine == SHOP else "write '\"first\"'"
        self.raft(f"{write} -t 60")
        self.raft("transfer node1 -t 30")

    def has_its_data(self):
        return "first" in self.raft("data scan prices" if self.machine == SHOP else "read 0")

    def deploy(self, release, *ids):
        (self.path / "shop.py").write_text(release)
        self.stop(*ids)
        for id in ids:
            self.nodes[id].start()
        until(lambda: not self.attempt("status")[1], lambda: self.attempt("status")[0])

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
        self.printed |= {form_of(each) for each in commands if each.startswith("raft ")}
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


@runs("join --replace", "member remove")
def a_node_is_down(scene):
    scene.stop("node3")
    scene.follow(scene.remedy("unreachable")["twistd -n"])
    scene.is_over("unreachable")
    scene.stop("node3")
    scene.start_a_new_node()
    scene.follow(scene.remedy("unreachable")["raft join"])
    scene.is_over("unreachable")
    scene.raft("member demote node2")
    scene.stop("node2")
    scene.follow(scene.remedy("unreachable")["raft member remove"])


@runs("recover --survey", "recover --dry-run")
def most_nodes_are_down(scene):
    # A learner is a second survivor, with which the first must be compared.
    scene.raft("member demote node3")
    scene.stop("node2")
    survey = scene.remedy("no-majority")["raft recover"]
    scene.stop("node1", "node3")
    assert "Nodes of cluster" in scene.follow(survey)
    scene.cluster.start_processes()
    scene.raft("member promote node3 -t 60")
    scene.raft("transfer node1 -t 30")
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


@runs("member replace", "rejoin")
def a_volume_is_lost(scene):
    scene.wipe("node3")
    scene.follow(scene.remedy("refused")["raft member replace"])
    scene.is_over("refused")
    scene.wipe("node3")
    scene.rejoin(scene.remedy("refused")["raft rejoin"], "node3")


@runs("rejoin")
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


@runs("rejoin")
def a_node_was_removed(scene):
    scene.raft("member remove node3 --yes --cluster orders")
    scene.rejoin(scene.remedy("removed")["raft rejoin"], "node3")


@runs("member promote", "join")
def two_voters_are_left(scene):
    scene.raft("member demote node3")
    scene.follow(scene.remedy("no-spare")["raft member promote"])
    scene.is_over("no-spare")
    scene.raft("member remove node3 --yes --cluster orders")
    scene.start_a_new_node()
    scene.follow(scene.remedy("no-spare")["raft join"])


@runs("join")
def a_new_node_waits(scene):
    address = scene.start_a_new_node()
    until(lambda: "node4" in scene.attempt(f"status -e {address}")[0], lambda: "no answer")
    both = f"-e {address},{scene.nodes['node1'].address} --certificate tls/admin.pem"
    scene.placeholders.clear()
    scene.follow(scene.remedy("no-cluster", both)["raft join"])


@runs("backup", "restore --replace")
def all_nodes_differ(scene):
    scene.raft("""write '"random"'""")
    commands = scene.remedy("disputed")
    scene.follow(commands["raft backup"])
    scene.follow(commands["raft restore"])


@runs("snapshot --free-log")
def a_disk_is_full(scene):
    # Without a snapshot, and without the space for one, no log can be deleted.
    scene.move_to_a_small_disk("node3")
    scene.use_up_the_disk("node3")
    assert scene.remedy("disk-full") == {}
    assert "no space" in scene.raft("snapshot --free-log node3", fails=True)
    (scene.nodes["node3"].data_directory / "ballast").unlink()
    scene.is_over("disk-full")
    scene.raft("snapshot node3")
    scene.use_up_the_disk("node3")
    assert "MiB of old log" in scene.follow(scene.remedy("disk-full")["raft snapshot"])


@runs("join --replace", "backup", "restore")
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


@runs("snapshot")
def snapshots_fail(scene):
    (flag := scene.path / "no-snapshots").touch()
    scene.raft("snapshot node3", fails=True)
    command = scene.remedy("snapshot")["raft snapshot"]
    flag.unlink()
    scene.follow(command)


@runs("member move")
def a_node_has_moved(scene):
    place, port = scene.nodes["node3"].place, free_base_port(1, PORTS_ABOVE)
    scene.stop("node3")
    scene.delete_members("node3")
    for old, new in (place.peers, port + 1), (place.clients, port + 1001):
        scene.edit("node3", f":{old.rpartition(':')[2]}", f":{new}")
    scene.nodes["node3"].start()
    scene.follow(scene.remedy("moved")["raft member move"])


@runs()
def a_node_is_held(scene):
    scene.stop("node3")
    scene.nodes["node3"].arguments.append("--hold")
    scene.nodes["node3"].start()
    command = scene.remedy("held")["twistd -n"]
    scene.stop("node3")
    scene.follow(command)
    scene.is_over("unreachable")


@runs("keys new")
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


@runs("snapshot --accept-loss", "snapshot --accept-loss --free-log")
def snapshots_lose_data(scene):
    scene.move_to_a_small_disk("node3")
    (scene.path / "forgetful").touch()
    scene.raft("snapshot node3", fails=True)
    scene.follow_all("snapshot-doubt")
    scene.is_over("snapshot-doubt")
    for _ in range(6):
        scene.raft(LARGE_WRITE)
    scene.raft("snapshot node3", fails=True)
    scene.problem("snapshot-doubt")
    scene.use_up_the_disk("node3")
    scene.follow_all("disk-full")
    scene.is_over("disk-full")


@runs("transfer", "status", "read", "backup", "restore --replace")
def faults_are_added_to_a_real_status(scene):
    """Run the remedies of faults that do not last in a real cluster, or need another machine."""
    for kind in ("snapshots-differ", "election", "observer"):
        nodes = json.loads(scene.raft("status --json"))["nodes"]
        (status,) = (each for each in nodes if each["role"] == "leader")
        own, third = PROBLEMS[kind]
        status["members"][2] |= third
        (found,) = (each for each in problems(status | own) if each["kind"] == kind)
        for step in found["remedy"]:
            if step["run"]:
                scene.follow(step["run"])


@runs("certs renew")
def a_certificate_expires(scene):
    authority, node = Authority.read(scene.path / "tls/authority.pem"), scene.nodes["node3"]
    old = authority.issue(Principal.named("orders", "peer/node3"), ["127.0.0.1"], 1, -300)
    (scene.path / "tls/node3.pem").write_bytes(old)
    node.process.send_signal(signal.SIGHUP)
    assert "node3.pem" in scene.follow(scene.remedy("expires")["raft certs renew"])


@runs("certs show")
def a_node_misses_a_new_authority(scene):
    tls, stale = scene.path / "tls", scene.path / "stale"
    shutil.copytree(tls, stale)
    scene.stop("node3")
    scene.edit("node3", "tls/", "stale/")
    scene.nodes["node3"].start()
    scene.raft("member can-stop node2 --wait 60")
    scene.raft("certs rollover .")
    # The admin keeps a certificate that node3 accepts, and node3 keeps its connections.
    scene.raft("certs renew .")
    shutil.copy(stale / "admin.pem", tls)
    scene.placeholders["FILE"] = "stale/node3.pem"
    assert "signed by" in scene.follow(scene.remedy("authority")["raft certs show"])
    shutil.copytree(tls, stale, dirs_exist_ok=True)


@runs("data set", "replay --migrate", "upgrade finalize", machine=SHOP)
def a_migration_fails(scene):
    scene.raft("""data set prices water '"free"'""")
    scene.placeholders |= {"TABLE": "prices", "KEY": "water", "VALUE": '"0"'}
    scene.deploy(MIGRATING_RELEASE, "node3")
    scene.follow_all("rehearsal")
    scene.is_over("rehearsal")
    scene.raft("""data set prices water '"free"'""")
    scene.deploy(MIGRATING_RELEASE, *scene.nodes)
    commands = scene.remedy("migration")
    corrected = MIGRATING_RELEASE.replace("prices, int)", "prices, len)")
    (scene.path / "shop.py").write_text(corrected)
    id = Path(shlex.split(commands["raft replay"])[3]).stem
    scene.stop(id)
    scene.follow(commands["raft replay"])
    scene.deploy(corrected, *scene.nodes)
    scene.follow(commands["raft upgrade finalize"])


@runs(
    *("timers list --failing", "coordination timers", "timers list", "timers cancel"),
    "timers release",
    machine=SHOP,
)
def timers_fail(scene):
    scene.raft("""write '["plan", {"method": "copy", "seconds": 0}]'""")
    commands = scene.remedy("timers")
    assert "KeyError" in scene.follow(commands["raft timers list"])
    scene.follow(commands["raft coordination timers"])
    scene.raft("""data set prices original '"2"'""")
    # This only spares the test the wait for the next retry.
    scene.raft("timers resume copy")
    scene.is_over("timers")

    scene.deploy(REMINDING_RELEASE, *scene.nodes)
    scene.raft("""write '["plan", {"method": "remind", "seconds": 3600}]'""")
    scene.deploy(FIRST_RELEASE, *scene.nodes)
    scene.placeholders["NAME"] = "remind"
    scene.follow_all("orphaned-timers")
    scene.is_over("orphaned-timers")

    scene.raft("backup held.backup --encryption-keys data.keys")
    options = "--replace --hold-timers --encryption-keys data.keys --yes --cluster orders"
    scene.raft(f"restore held.backup {options}")
    scene.follow_all("timers-held")
    scene.is_over("timers-held")


@runs(
    *("coordination failed", "coordination retry --all", "coordination queues", "write"),
    machine=SHOP,
)
def jobs_fail_and_reach_their_limit(scene):
    addresses, admin = scene.cluster.addresses, scene.cluster.credentials("admin")
    with BlockingCoordination(addresses, tls=admin, timeout_seconds=30) as coordination:
        queue = coordination.queue("my mail")
        queue.put("hello", attempts=1)
        with suppress(KeyError), queue.get():
            raise KeyError
    scene.follow_all("jobs")
    scene.is_over("jobs")
    scene.raft("""write '["limits", {"items": 1}]'""")
    scene.follow_all("limit")
    scene.is_over("limit")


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
