"""Nodes of a class agree on a retry or a failed timer, and a recovery repeats no token."""

from __future__ import annotations

from datetime import timedelta

import pytest
from attrs import define

from raft.errors import CommandError, ResultDropped, StateMachineFailed
from raft.formats import records
from raft.interfaces import IStateMachine
from raft.objects import Coordinated, Replicated, command
from raft.replica import Replica, schemas
from raft.replica.machine import CommandContext
from tests.node.deployment import Deployment, roll_out
from tests.objects.shop import Direct
from tests.replica.test_sessions import Cluster

NOW = 1_900_000_000.0


@pytest.mark.parametrize("format", [1, 2])
def test_nodes_that_keep_different_refusals_agree_on_a_retry(format):
    def node_with(detail):
        @define
        class App(Replicated):
            @command
            def upload(self) -> None:
                raise CommandError("invalid", detail)

        node, machine = Cluster(), IStateMachine(App())
        node.replica = Replica(machine)
        schema = machine.schema if format == 2 else machine.compatible_schema
        node.entry(records.Kind.SCHEMA, schemas.encode_schema("", schema))
        session = node.register()
        answers = [node.send(session, number, ["upload"]) for number in (1, 2, 1)]
        return type(answers[-1]), node.replica.digest

    (kept, first), (dropped, second) = node_with("no"), node_with("no" * 30)
    assert (kept, dropped) == (CommandError, ResultDropped)
    # Members that run txraft 0.1 add a dropped result to their digest.
    assert (first == second) is (format == 2)


@define
class Office(Coordinated): ...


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


class Denied(CommandError, PermissionError): ...


def with_due_timer(error):
    @define
    class App(Coordinated):
        @command
        def plan(self) -> None:
            self.start_timer("work", 0, self.work)

        @command
        def work(self) -> None:
            raise error

    node = Direct(App())
    node.time = 0.0
    node.write(["plan"])
    return node


def test_a_timer_stops_its_node_for_a_fault_of_the_state_machine():
    node = with_due_timer(StateMachineFailed("a file is missing on this host"))
    with pytest.raises(StateMachineFailed):
        node.write(["$timer", "work"])
    assert node.machine.timer_counts() == (1, 0)


def test_a_timer_counts_a_command_error_that_is_an_os_error_as_a_failure():
    node = with_due_timer(Denied("denied"))
    assert node.write(["$timer", "work"]) == "Denied"
    assert node.machine.timer_counts() == (1, 1)


def test_a_lease_ends_at_the_restore_of_a_class_that_has_its_own_renew(tmp_path):
    def library(base, version):
        @define
        class Library(base, version=version):
            @command
            def renew(self, book: str) -> None: ...

        return Library

    with Deployment(library(Replicated, 1), upgrades="manual") as cluster:
        cluster.write(["renew", {"book": "Emma"}])
        cluster.run(cluster.caller.backup(tmp_path / "backup"))
        roll_out(cluster, library(Coordinated, 2))
        cluster.run(cluster.caller.finalize_upgrade())
        hold = cluster.blocking_coordination().lock("import").acquire()
        cluster.run(cluster.caller.restore(tmp_path / "backup", replace=True))
        cluster.until(hold.lost.done, 20)
