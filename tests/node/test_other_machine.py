"""A node does not start on the data of another state machine [RULES V8]."""

from __future__ import annotations

import shutil
from itertools import permutations

import pytest
from attrs import evolve
from pytest_twisted import ensureDeferred

from raft import errors, make_node
from raft.config import read_config
from raft.coordination import CoordinationMachine
from raft.machines.kv import KeyValueStore
from raft.machines.sqlite import SQLiteDatabase
from raft.machines.stack import Stack
from raft.node.integrity.machine_identity import BUILT_IN, MachineIdentity
from raft.testing import InProcessCluster
from raft.testing.cluster.world import NeverHappened
from tests.contract.disk_mistakes import Tables
from tests.contract.machine_mistakes import Store
from tests.node.deployment import SELL, Adder, Deployment, backup_of
from tests.objects.tills import Till

MACHINES = {
    # The commands, a query, and how a refusal names the state machine.
    KeyValueStore: ([["set", "a", 1], ["cas", "a", 1, 2]], ["get", "a"], '"kv"'),
    CoordinationMachine: ([["set", "a", 1], ["lease", 600, ""]], ["get", "a"], '"coordination"'),
    SQLiteDatabase: ([["execute", "CREATE TABLE t (a)"]], ["query", "SELECT * FROM t"], '"sqlite"'),
    Stack: ([["put", 1]], ["length"], '"stack"'),
    Adder: ([1, 1], None, "Adder"),
    Tables: ([["add", "a", 1]], ["count", "a"], "Tables"),
    Till: ([SELL], ["takings", {}], "replicated class"),
}
IN_CI = {
    *((Adder, KeyValueStore), (KeyValueStore, SQLiteDatabase), (SQLiteDatabase, KeyValueStore)),
    *((KeyValueStore, CoordinationMachine), (Tables, KeyValueStore), (KeyValueStore, Tables)),
}
PAIRS = [
    pytest.param(*pair, marks=[] if pair in IN_CI else pytest.mark.deep)
    for pair in permutations(MACHINES, 2)
]


def filled(code, nodes=1):
    cluster = Deployment(code, nodes=nodes)
    for command in MACHINES[code][0]:
        cluster.write(command)
    return cluster


def as_of_an_earlier_release(cluster):
    directory, is_on_disk = cluster.directory("n1"), cluster.nodes["n1"].replica.is_on_disk
    cluster.crash("n1")
    (directory / "state-machine").unlink()
    if is_on_disk:
        (directory / "checkpoint").unlink(missing_ok=True)


def start(cluster, code):
    """Start n1, and raise the error with which it ends before it serves."""
    cluster.install("n1", code)
    cluster.advance(2)
    for failure in cluster.failures().values():
        raise failure


@pytest.mark.parametrize("is_labelled", [True, False], ids=["labelled", "earlier"])
@pytest.mark.parametrize(("former", "wrong"), PAIRS)
def test_the_wrong_machine_is_refused_and_the_right_one_starts_again(
    former, wrong, is_labelled, logged_errors
):
    is_known = is_labelled or former not in (Adder, Tables)
    if not is_known and wrong in (Adder, Tables):
        pytest.skip("nothing tells two classes apart in the directory of an earlier release")
    with filled(former) as cluster:
        answer = cluster.read(MACHINES[former][1])
        last_index = cluster.nodes["n1"].status()["last_index"]
        if not is_labelled:
            as_of_an_earlier_release(cluster)
        with pytest.raises(errors.RaftError) as refusal:
            start(cluster, wrong)
        cluster.install("n1", former)
        assert cluster.nodes["n1"].status()["last_index"] == last_index
        assert cluster.read(MACHINES[former][1]) == answer
    logged_errors.flush()
    if is_labelled or Till not in (former, wrong):
        before, after = str(refusal.value).split(", but this node runs ")
        assert (MACHINES[former][2] if is_known else "of your own") in before
        assert MACHINES[wrong][2] in after
        assert "a new cluster" in after


def test_three_voters_do_not_serve_a_store_as_a_database():
    with filled(KeyValueStore, nodes=3) as cluster:
        with pytest.raises(errors.BadConfiguration, match="has the data of"):
            cluster.install("n1", SQLiteDatabase)
        assert not (cluster.directory("n1") / "machine").exists()


def test_a_snapshot_names_its_machine():
    with filled(Adder) as cluster:
        cluster.run(cluster.nodes["n1"].take_snapshot())
        with pytest.raises(errors.BadConfiguration, match="data of the state machine Adder"):
            cluster.install("n1", KeyValueStore)


def test_a_log_that_ends_the_replay_at_a_restore_is_refused_too(tmp_path):
    with Deployment(Tables, nodes=1) as cluster:
        cluster.run(cluster.caller.restore(backup_of(Tables, ["add", "a", 1], tmp_path)))
        cluster.advance(2)
        with pytest.raises(errors.BadConfiguration, match="data of the state machine Tables"):
            cluster.install("n1", KeyValueStore)


@pytest.mark.parametrize("is_labelled", [True, False], ids=["labelled", "earlier"])
@pytest.mark.parametrize(
    ("former", "new"),
    [(Store, type("Renamed", (Store,), {})), (Store, Tables), (Tables, Store)],
    ids=["renamed", "to disk", "to memory"],
)
def test_a_machine_with_the_same_results_starts(former, new, is_labelled):
    with Deployment(former, nodes=1) as cluster:
        cluster.write(["add", "a", 2])
        with pytest.raises(errors.CommandError):
            cluster.write(["take", "a", 3])
        cluster.advance(2)
        if not is_labelled:
            as_of_an_earlier_release(cluster)
        for _ in range(2):
            start(cluster, new)
            assert cluster.read(["count", "a"]) == 2


@pytest.mark.parametrize(
    ("former", "is_labelled"), [(KeyValueStore, True), (KeyValueStore, False), (Store, True)]
)
@pytest.mark.parametrize("new", [SQLiteDatabase, CoordinationMachine])
def test_a_log_without_an_accepted_command_belongs_to_no_machine(
    former, new, is_labelled, logged_errors
):
    with Deployment(former, nodes=1) as cluster:
        with pytest.raises(errors.Refused):
            cluster.write(["no-such-command"])
        cluster.advance(2)
        if not is_labelled:
            as_of_an_earlier_release(cluster)
        start(cluster, new)
        cluster.write(MACHINES[new][0][0])
    logged_errors.flush()


def test_a_rewrite_on_disk_is_checked_after_a_snapshot_too(logged_errors):
    class Strict(Tables):
        def take(self, key, amount):
            raise errors.CommandError("never")

    with filled(Tables) as cluster:
        cluster.run(cluster.nodes["n1"].take_snapshot())
        cluster.write(["take", "a", 1])
        cluster.advance(2)
        cluster.crash("n1")
        shutil.rmtree(cluster.directory("n1") / "machine")
        for _ in range(2):
            with pytest.raises(errors.BadConfiguration, match="has the data of"):
                start(cluster, Strict)
    logged_errors.flush()


def test_a_machine_that_finds_its_own_state_on_disk_starts_despite_the_label():
    with filled(Tables) as cluster:
        cluster.advance(2)
        cluster.crash("n1")
        (cluster.directory("n1") / "state-machine").write_text(
            MachineIdentity(BUILT_IN, "kv").encode()
        )
        start(cluster, Tables)
        assert cluster.read(["count", "a"]) == 1


def test_the_operator_can_overrule_the_check(logged_errors):
    rewritten = type("Doubler", (Adder,), {"step": 2})
    with filled(Adder) as cluster:
        with pytest.raises(errors.BadConfiguration, match=r"`echo any > \S+/state-machine`"):
            start(cluster, rewritten)
        (cluster.directory("n1") / "state-machine").write_text("any\n")
        start(cluster, rewritten)
        assert cluster.read(None) == 4
    logged_errors.flush()


class Summing(KeyValueStore):
    pass


@pytest.mark.integration
@ensureDeferred
async def test_only_a_file_without_a_machine_is_refused_on_the_data_of_a_subclass(tmp_path):
    async def run(line, machine=None, named=None):
        (file := tmp_path / "node.toml").write_text(
            f'[node]\nid = "a"\ndata_directory = "data"\ncluster = "c"\n{line}\n'
            f'[listen]\npeers = "unix:{tmp_path}/p"\nclients = "unix:{tmp_path}/c"\n'
            f'[[members]]\nid = "a"\npeers = "unix:{tmp_path}/p"\nclients = "unix:{tmp_path}/c"\n'
        )
        config = read_config(file)
        config = evolve(config, node=evolve(config.node, machine=named or config.node.machine))
        (node := make_node(config, machine=machine)).startService()
        await node.write_once(["set", "a", 1], 15)
        await node.stopService()

    await run("", Summing())
    with pytest.raises(errors.BadConfiguration, match=r"Summing.* has no node\.machine"):
        await run("")
    await run("", named=f"{__name__}:Summing")
    await run('machine = "kv"')
    await run("")


def test_a_first_member_with_the_default_store_does_not_join_others(logged_texts):
    machines = iter([KeyValueStore(), Adder(), Adder()])
    with pytest.raises(NeverHappened):
        InProcessCluster(lambda: next(machines))
    assert any("n1 runs kv, and n2 another state machine" in each for each in logged_texts)


def test_a_class_refuses_the_commands_of_another_machine_in_an_unlabelled_log():
    with filled(Adder) as cluster:
        as_of_an_earlier_release(cluster)
        with pytest.raises(errors.BadConfiguration, match="a command of another state machine"):
            cluster.install("n1", Till)
