"""A restore or a recovery of a `Durable` class repeats no token, and loses no later write."""

from __future__ import annotations

from datetime import timedelta

import pytest
from attrs import define, setters

from raft.errors import Overloaded
from raft.interfaces import IStateMachine
from raft.node.recovery.restorations import Restorations
from raft.node.requests.pending import PendingRequests
from raft.objects import Durable, Table, command
from raft.replica.machine import CommandContext
from tests.node.deployment import Deployment

NOW = 1_900_000_000.0


@define
class Office(Durable): ...


def recovered(backup, date):
    """Return a state machine that has resumed at `date`, and the ids of 50 jobs put since."""
    machine, context = IStateMachine(Office()), CommandContext(b"")
    machine.switch_schema(machine.schema)
    if backup is not None:
        machine.restore(iter([backup]))
    machine.revived(context)
    machine.apply(["tick", date], context)
    saved, ids = b"".join(machine.snapshot()), set()
    for context.index in range(1, 51):
        ids.add(machine.apply(["put", "mail", None], context))
    return saved, ids


@pytest.mark.parametrize("behind", [1, 7200, NOW - 5])
def test_a_recovery_repeats_no_number_if_the_clock_is_behind_that_of_an_earlier_one(behind):
    backup, lost = recovered(None, NOW)
    _, first = recovered(backup, NOW - behind)
    _, second = recovered(backup, NOW - behind + 0.5)
    assert len(lost) == 50
    assert max(lost) < min(first)
    assert not first & second


@pytest.mark.parametrize("error", [timedelta(hours=1), timedelta(minutes=-1)])
def test_tokens_grow_at_each_restore_in_one_cluster_whatever_its_date(error, tmp_path):
    with Deployment(Office) as cluster:

        def token_after_restore():
            cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
            cluster.caller = cluster.client()
            cluster.advance(3)
            with cluster.blocking_coordination().lock("import") as hold:
                return hold.token

        cluster.write(["set", "key", 1])
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        tokens = [token_after_restore()]
        cluster.crash("n3")
        cluster.date += error
        tokens.append(token_after_restore())
        cluster.run(cluster.nodes["n1"].take_snapshot())
        cluster.crash("n1")
        cluster.restart("n1")
        cluster.restart("n3")
        cluster.date -= error
        tokens.append(token_after_restore())
        assert tokens == sorted(set(tokens))
        nodes = cluster.nodes.values()
        cluster.until(lambda: len({each.replica.last_applied for each in nodes}) == 1)
        assert len({b"".join(each.replica.machine.snapshot()) for each in nodes}) == 1


class Counter(Durable):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count


def test_writes_right_behind_the_restore_of_an_empty_backup_stay(tmp_path):
    with Deployment(Counter) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        node, counts = cluster.nodes[cluster.leader], []
        restored = cluster.caller.restore(tmp_path / "backup", replace=True)
        while not node.replica.revived_index:
            node.write(["add"]).addCallback(counts.append)
            cluster.advance(0.0002)
        cluster.run(restored)
        cluster.advance(1)
        assert counts[-1] < max(counts)
        assert cluster.run(cluster.client().write(["add"])) == counts[-1] + 1


def test_commands_get_a_schema_if_the_one_behind_a_restore_is_refused(tmp_path, monkeypatch):
    with Deployment(Counter) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        node, counts = cluster.nodes[cluster.leader], []

        def refuse(pending, schema, deadline):
            pending._schema_batch(schema, deadline).finish(Overloaded("full"))
            node.reactor.callLater(0, lambda: node.write(["add"]).addCallback(counts.append))

        monkeypatch.setattr(PendingRequests, "queue_first_schema", refuse)
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.advance(1)
        assert [*counts, cluster.run(cluster.client().write(["add"]))] == [1, 2]


def test_a_new_leader_sets_the_schema_that_a_restore_in_its_log_lacks(tmp_path, monkeypatch):
    # The former leader fails after the restore's last entry, and before the schema behind it.
    monkeypatch.setattr(Restorations, "_missing_schema", lambda _: b"")
    with Deployment(Counter) as cluster:
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.write(["add"])
        former = cluster.leader
        operator, followers = cluster.client(), [id for id in cluster.nodes if id != former]
        operator.restore(tmp_path / "backup", replace=True).addErrback(lambda _: None)
        cluster.until(lambda: cluster.nodes[former].replica.restorations.current)
        end = cluster.nodes[former].replica.last_applied + 1
        cluster.until(
            lambda: all(cluster.nodes[id].status()["last_index"] >= end for id in followers)
        )
        cluster.crash(former)
        cluster.run(operator.close())
        cluster.until(lambda: cluster.leader)
        node = cluster.nodes[cluster.leader]
        assert not node.replica.revived_index
        assert [cluster.run(node.write(["add"])) for _ in range(2)] == [1, 2]


def test_a_class_that_forbids_assignments_is_restored_with_its_timers(tmp_path):
    @define(on_setattr=setters.frozen)
    class Alarm(Durable):
        rings: Table[int, None]

        @command
        def set(self) -> None:
            self.start_timer("alarm", 10, self.ring)

        @command
        def ring(self) -> int:
            self.rings[len(self.rings)] = None
            return len(self.rings)

    with Deployment(Alarm, nodes=1) as cluster:
        cluster.write(["set"])
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.advance(15)
        assert (cluster.run(cluster.client().write(["ring"])), cluster.failures()) == (2, {})


def test_a_lease_ends_at_the_restore_of_a_class_that_has_its_own_renew(tmp_path):
    class Library(Durable):
        @command
        def renew(self, book: str) -> None: ...

    with Deployment(Library) as cluster:
        cluster.write(["renew", {"book": "Emma"}])
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        hold = cluster.blocking_coordination().lock("import").acquire()
        cluster.advance(30)
        assert not hold.lost.done()
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.until(hold.lost.done, 20)
