"""The small files beside the log in a data directory keep their meaning."""

import json
from collections import Counter
from contextlib import nullcontext
from hashlib import sha256
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft.errors import StateMachineFailed
from raft.formats.backup_file import verify
from raft.machines.kv import KeyValueStore
from raft.machines.sqlite import SQLiteDatabase
from raft.node.snapshots.filled import Filled
from raft.node.snapshots.kept_log import KeptLog
from raft.release import VERSION
from raft.replica import Replica
from raft.replica.check.columns import columns_of, named, shrunk, vanished
from raft.storage.files import RealFiles
from raft.storage.memory import MemoryStorage
from tests.node.deployment import SELL, Adder, Deployment
from tests.objects.tills import Till


def test_the_hints_are_read():
    with Deployment(Adder, nodes=1, inherits_upgrades=True) as cluster:
        (cluster.directory("n1") / "last-backup").write_bytes(b"1700000000\n")
        (cluster.directory("n1") / "upgrades").write_bytes(b"manual\n")
        cluster.install("n1")
        status = cluster.nodes["n1"].status()
        assert (status["last_backup_at"], status["upgrades"]) == (1_700_000_000, "manual")


def test_a_new_cluster_is_recorded_with_its_release_version_and_start():
    with Deployment(Till, nodes=1) as cluster:
        (start,) = cluster.nodes["n1"].identity.start_history.names
        assert (cluster.directory("n1") / "new-cluster").read_text() == f"{VERSION} 3 {start}\n"


@pytest.mark.parametrize("content", [b"", b"Page 10: btreeInitPage() returns error code 11\n"])
def test_a_marked_database_is_not_opened(tmp_path, content):
    (tmp_path / "damaged").write_bytes(content)
    with pytest.raises(StateMachineFailed):
        SQLiteDatabase(tmp_path).open()


@pytest.mark.parametrize(
    ("code", "command", "line"),
    [
        (Adder, None, '["hand-written", "", "Adder", true]'),
        (KeyValueStore, ["set", "a", 1], '["built-in", "kv", "", true]'),
        (Till, SELL, '["class", "", "", true]'),
    ],
)
def test_the_state_machine_is_recorded(code, command, line):
    with Deployment(code, nodes=1) as cluster:
        cluster.write(command)
        assert (cluster.directory("n1") / "state-machine").read_text() == f"{line}\n"


@pytest.mark.parametrize("file", ["filled-1.json", "filled-2.json", "filled-3.json"])
@pytest.mark.parametrize("is_same_code", [False, True])
def test_the_filled_containers_are_read(is_same_code, file):
    line = Path(__file__).with_name(file).read_text()
    directory = SimpleNamespace(path="data", read_marker={"filled": line}.get)
    replica = Replica(machine := Adder())
    machine.rows, replica.last_applied = {}, json.loads(line)[0]
    code = json.loads(line)[1] if is_same_code else "other"
    refusal = pytest.raises(StateMachineFailed, match=r"up to \d has items in self\.rows")
    with nullcontext() if is_same_code else refusal:
        Filled(directory, None, code).refuse_emptied(replica, {})


def test_the_columns_are_read(monkeypatch):
    monkeypatch.setattr(RealFiles, "access", RealFiles.access)
    line = Path(__file__).with_name("filled-2.json").read_text()
    directory, storage = SimpleNamespace(read_marker={"filled": line}.get), MemoryStorage()
    other, machine = Filled(directory, storage, "other").other_release(), type("Old", (), {})()
    machine.rows = {name: {"name": name} for name in ("ada", "bob")}
    now = columns_of(machine, other.in_snapshot.keys)
    assert named(shrunk(other.in_snapshot, now)) == "self.rows[...]['phone']"
    assert named(vanished(other.latest, now, Counter())) == "self.rows[...]['phone']"


def test_the_blank_fields_are_read(monkeypatch):
    monkeypatch.setattr(RealFiles, "access", RealFiles.access)
    line = Path(__file__).with_name("filled-3.json").read_text()
    directory, storage = SimpleNamespace(read_marker={"filled": line}.get), MemoryStorage()
    assert Filled(directory, storage, "other").other_release().latest.blank == {"self.phones"}


@pytest.mark.parametrize("is_same_code", [False, True])
def test_the_verdict_of_a_failed_check_is_read(is_same_code):
    line = Path(__file__).with_name("kept-log-1.json").read_text()
    directory = SimpleNamespace(path="data", read_marker={"kept-log": line}.get)
    kept = KeptLog.read(directory, json.loads(line)[0] if is_same_code else "other", 0)
    assert (kept.needs_snapshot, "back self.calls" in kept.error) == (True, is_same_code)


def test_a_backup_has_the_fault_of_its_snapshot():
    assert "back self.calls" in verify(str(Path(__file__).with_name("faulty-1.backup"))).meta.fault


def test_the_addresses_are_recorded_as_their_hash():
    with Deployment(Adder, nodes=1) as cluster:
        expected = sha256(b"tcp:127.0.0.1:7001 tcp:127.0.0.1:7101").hexdigest()
        assert (cluster.directory("n1") / "addresses").read_text() == f"{expected}\n"


def test_an_unconfirmed_move_lasts_until_the_log_has_the_addresses():
    with Deployment(Adder, nodes=1) as cluster:
        (hint := cluster.directory("n1") / "addresses").write_bytes(b"moved\n")
        cluster.install("n1")
        assert cluster.nodes["n1"].components.membership.relocation.is_unconfirmed
        cluster.until(lambda: hint.read_bytes() != b"moved\n")


def test_a_recorded_dispute_lasts_until_a_majority_agrees():
    with Deployment(Adder) as cluster:
        (hint := cluster.directory("n1") / "disputed").write_bytes(b"3\n")
        cluster.install("n1")
        assert cluster.nodes["n1"].components.integrity.restart_recovery.is_recorded
        cluster.until(lambda: not hint.exists())


def test_the_version_of_sqlite_is_recorded_with_its_two_indexes():
    with Deployment(SQLiteDatabase, nodes=1) as cluster:
        cluster.write(["execute", "CREATE TABLE t (a)"])
        path = cluster.directory("n1") / "engine"
        assert path.read_text() == f"{SQLiteDatabase.engine} 0 0\n"
        path.write_text(f"{SQLiteDatabase.engine} 3 2\n")
        cluster.install("n1")
        engines = cluster.nodes["n1"].components.engines
        assert (engines.foreign_end, engines.copy_end) == (3, 2)


def test_the_name_of_the_cluster_is_read():
    with Deployment(Adder, nodes=1, cluster_name="sales") as cluster:
        (cluster.directory("n1") / "cluster-name").write_bytes(b"orders\n")
        cluster.install("n1")
        assert cluster.nodes["n1"].status()["former_cluster"] == "orders"


def test_a_backup_has_the_name_of_its_cluster():
    found = verify(str(Path(__file__).with_name("named-1.backup")))
    assert (found.meta.cluster, found.meta.server_id) == ("orders", "node1")


def test_a_backup_says_that_its_node_encrypts():
    assert verify(str(Path(__file__).with_name("encrypts-1.backup"))).meta.encrypts
