"""An entry that fails on all nodes is refused alike, or can be skipped, whatever its kind."""

from __future__ import annotations

import pytest
from attrs import define
from zope.interface import implementer

import raft
from raft.core.configuration import Member
from raft.errors import BadBackup, BadConfiguration, CommandError, Timeout
from raft.formats.records import Kind
from raft.node.requests.answers import nobody
from raft.node.requests.batches import Batch
from raft.node.upgrades.machine_versions import MachineVersions
from raft.node.upgrades.policy import Upgrades
from raft.objects import Replicated, command
from raft.replica.schemas import switch_payload
from raft.storage.memory import MemoryStorage
from tests.node.deployment import (
    SELL,
    Adder,
    Deployment,
    LargerTill,
    Second,
    Till,
    backup_of,
    roll_out,
    skip_the_failure,
)


class BadSecond(Second):
    def switch(self, version):
        raise CommandError("not today")


@implementer(raft.ISchemaStateMachine)
class Described(Adder):
    schema, active_schema = b"one", b""

    def check_schema(self, schema):
        pass

    def switch_schema(self, schema):
        self.total += 100 * bool(self.active_schema)
        self.active_schema = schema


class Redescribed(Described):
    schema = b"two"


class BadlyDescribed(Redescribed):
    def switch_schema(self, schema):
        super().switch_schema(schema if schema == b"one" else 1 / 0)


@pytest.mark.parametrize(
    ("first", "bad", "good"), [(Adder, BadSecond, Second), (Described, BadlyDescribed, Redescribed)]
)
def test_a_skipped_switch_waits_until_all_nodes_were_restarted(first, bad, good):
    with Deployment(first) as cluster:
        cluster.write(1)
        roll_out(cluster, bad)
        skip_the_failure(cluster)
        assert (cluster.write(1), cluster.problems()) == (2, ["switch-paused"])
        roll_out(cluster, good)
        assert (cluster.write(1), cluster.problems(), cluster.failures()) == (103, [], {})


@implementer(raft.ITimedStateMachine)
class Timed(Adder):
    stop_on_error, divisor = True, 0

    def wants_tick(self, time, date):
        return self.total == 1

    def tick(self, date):
        return ["tick", date]

    def apply(self, command, context):
        return super().apply(command if command == 1 else 1 / self.divisor, context)


def test_a_skipped_tick_is_not_repeated_until_all_nodes_were_restarted():
    with Deployment(Timed) as cluster:
        cluster.write(1)
        skip_the_failure(cluster)
        assert (cluster.read(0), cluster.problems()) == (1, ["ticks-paused"])
        roll_out(cluster, type("Corrected", (Timed,), {"divisor": 1}))
        cluster.advance(3)
        assert (cluster.read(0), cluster.problems(), cluster.failures()) == (2, [], {})


def test_a_command_is_skipped():
    with Deployment(
        type("Quiet", (Timed,), {"wants_tick": lambda self, time, date: False})
    ) as cluster:
        cluster.write(1)
        cluster.caller.write("bad", 1).addErrback(lambda _: None)
        skip_the_failure(cluster)
        assert cluster.write(1) == 2


class Unrestorable(Adder):
    def restore(self, chunks):
        if self.total:
            raise OSError(5, "the former state cannot be removed")


@implementer(raft.IRevivedStateMachine)
class Unrevivable(Adder):
    def revived(self, context):
        raise ValueError()


@pytest.mark.parametrize("code", [Unrestorable, Unrevivable])
def test_a_restore_is_skipped(code, tmp_path):
    with Deployment(code) as cluster:
        cluster.run(cluster.caller.backup(str(tmp_path / "backup")))
        cluster.write(1)
        leader = cluster.nodes[cluster.leader]
        leader.restore(str(tmp_path / "backup"), replace=True).addErrback(lambda _: None)
        skip_the_failure(cluster)
        assert cluster.write(1) == 2


@pytest.mark.parametrize("error", [ValueError(), CommandError("no"), BadBackup("no")])
def test_a_backup_that_the_machine_refuses_halfway_changes_nothing(error, tmp_path):
    class Picky(Adder):
        def restore(self, chunks):
            super().restore(chunks)
            if not self.total:
                raise error

    with Deployment(Picky) as cluster:
        cluster.run(cluster.caller.backup(str(tmp_path / "backup")))
        cluster.write(1)
        with pytest.raises(BadBackup):
            cluster.run(cluster.caller.restore(str(tmp_path / "backup"), replace=True))
        assert (cluster.write(1), cluster.failures()) == (2, {})


@define
class Flags(Replicated):
    is_on: bool = False

    @command
    def flip(self) -> None:
        self.is_on = not self.is_on


@pytest.mark.parametrize("is_checked", [True, False], ids=["by the leader", "in an old log"])
def test_the_backup_of_another_class_is_refused_or_can_be_skipped(
    is_checked, tmp_path, monkeypatch
):
    """An old log does not say whether other code has restored it, so no node may guess."""
    if not is_checked:
        monkeypatch.setattr(MachineVersions, "check_backup_schema", lambda *_: None)
        # Only txraft 0.1 did not check, and it had schemas of format 1.
        former = raft.IStateMachine(Till()).compatible_schema
        monkeypatch.setattr(Upgrades, "may_switch", False)
    backup = backup_of(Flags, ["flip"], tmp_path)
    if not is_checked:
        monkeypatch.setattr(Upgrades, "first_schema", lambda _: former)
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        restoring = cluster.caller.restore(backup, replace=True)
        if is_checked:
            with pytest.raises(BadBackup, match="is_on is gone"):
                cluster.run(restoring)
        else:
            restoring.addErrback(lambda _: None)
            skip_the_failure(cluster)
        roll_out(cluster, Till)
        assert cluster.read(["takings"]) == 250
        assert cluster.run(cluster.nodes[cluster.leader].take_snapshot())


def test_a_backup_that_only_some_members_can_read_is_refused(tmp_path):
    backup = backup_of(LargerTill, ["sell", {"price": 7}], tmp_path)
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        cluster.install("n1", LargerTill)
        cluster.advance(2)
        if cluster.leader != "n1":
            cluster.run(cluster.caller.transfer_leadership("n1"))
        for fault in (cluster.heal, lambda: cluster.crash("n3")):
            fault()
            with pytest.raises(BadBackup, match="n2, n3 may be unable to read the backup's schema"):
                cluster.run(cluster.caller.restore(backup, replace=True))
        assert cluster.read(["takings"]) == 250
        cluster.install("n3")
        cluster.install("n2")
        cluster.advance(2)
        cluster.run(cluster.caller.restore(backup, replace=True))
        assert (cluster.read(["takings"]), cluster.failures()) == (7, {})


def test_the_cluster_s_own_backup_is_restored_while_a_member_is_down(tmp_path):
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        cluster.run(cluster.caller.backup(str(tmp_path / "backup")))
        cluster.write(SELL)
        cluster.crash(cluster.follower)
        cluster.run(cluster.caller.restore(str(tmp_path / "backup"), replace=True))
        assert cluster.read(["takings"]) == 250


def test_a_new_cluster_takes_no_command_while_its_members_run_different_classes():
    with Deployment(Till) as cluster:
        cluster.install(id := cluster.follower, Flags)
        cluster.advance(2)
        with pytest.raises(Timeout, match=f"and {id} run code with different schemas"):
            cluster.run(cluster.caller.write(SELL, 2))
        cluster.install(id, Till)
        cluster.write(SELL)
        assert (cluster.read(["takings"]), cluster.failures()) == (250, {})


def test_a_schema_that_the_former_release_could_not_read_back_has_no_effect():
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        leader = cluster.nodes[cluster.leader]
        machine = leader.replica.machine
        unreadable = machine.compatible_schema.replace(
            b'"result":{"kind":"None"}', b'"result":{"kind":"enum","values":[true]}'
        )
        assert unreadable != machine.compatible_schema
        payload = switch_payload(machine, unreadable)
        leader.pending.write(Batch([payload], cluster.seconds + 5, nobody, Kind.SCHEMA))
        cluster.write(SELL)
        roll_out(cluster, Till)
        assert (cluster.read(["takings"]), cluster.failures()) == (500, {})


@define
class RetiringTill(Till, retired=["reset", "total"]): ...


@define
class MovingTill(Till, retired=["total"]):
    cents: int = 0

    def in_cents(self):
        return 100 * self.total

    @command
    def move(self) -> None:
        self.cents = self.in_cents()


def test_a_release_that_erases_the_field_which_its_new_command_reads_is_refused():
    with Deployment(Till, nodes=1) as cluster:
        cluster.write(SELL)
        with pytest.raises(BadConfiguration, match="total is retired, and the new command move"):
            cluster.install("n1", MovingTill)


def test_followers_of_changes_hear_that_a_field_was_erased():
    with Deployment(Till) as cluster:
        cluster.write(SELL)
        revision, history, _ = cluster.read(["$changes", -1, 0])
        roll_out(cluster, RetiringTill)
        later, _, keys = cluster.read(["$changes", revision, history])
        assert (later > revision, keys) == (True, None)


def test_retired_code_can_be_deleted_after_a_snapshot_and_an_empty_node_still_joins():
    @define
    class Rest(Replicated):
        is_on: bool = False

    with Deployment(Flags) as cluster:
        cluster.write(["flip"])
        roll_out(cluster, define(type("Retiring", (Flags,), {}, retired=["flip"])))
        with pytest.raises(BadConfiguration, match=r"flip is gone.*raft snapshot"):
            cluster.install("n1", Rest)
        cluster.install("n1", define(type("Retiring", (Flags,), {}, retired=["flip"])))
        cluster.advance(2)
        for node in cluster.nodes.values():
            cluster.run(node.take_snapshot())
        roll_out(cluster, Rest)
        cluster._disks["n4"], cluster._settings["first_members"] = MemoryStorage(), ()
        cluster.restart("n4")
        cluster.run(cluster.caller.add(Member("n4", "", "tcp:127.0.0.1:7004")))
        cluster.advance(3)
        assert (cluster.failures(), cluster.nodes["n4"].replica.machine._instance.is_on) == (
            {},
            True,
        )
