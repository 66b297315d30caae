"""V5: a state machine may call its node while a start replays the log."""

from __future__ import annotations

import pytest

import raft
from raft.errors import BadConfiguration, NoSuchNode, RaftError
from raft.node.service import RaftService
from raft.ops.status.node import Status
from tests.node.deployment import Adder, Deployment

USAGE = {"cpu_seconds", "resident_bytes", "most_resident_bytes"}


class Asking(Adder):
    """Calls its node in each command. An exception from that changes the command's result."""

    node = None

    def apply(self, command, context):
        node = self.node
        assert raft.leader(node.id) is None or node.leader_address()
        assert set(Status.__struct_fields__) - USAGE == set(raft.status(node.id))
        assert node.entry(context.index)["command"] == command
        assert (node.identity.server_id, node.serves) == (node.id, True)
        _ = node.forwards, node.histograms, node.unready(), node.checked_seconds(None)
        for call in (node.read(0, retry=True), raft.read(node.id, 0), node.when_leader()):
            call.addErrback(lambda failure: failure.trap(RaftError))
        return super().apply(command, context)


@pytest.fixture
def named(monkeypatch):
    """Start each node through `start_node`. It knows its node before that if `early` is set."""
    monkeypatch.setattr("raft.node.registry.nodes", nodes := {})
    start, options = RaftService.startService, {"early": True}

    def start_named(node):
        if nodes.get(node.id) is node:
            return start(node)
        nodes.pop(node.id, None)
        node.replica.machine.node = node if options["early"] else None
        failures = []
        raft.start_node(node.id, node).addErrback(failures.append)
        node.replica.machine.node = node
        return failures and failures[0].raiseException()

    monkeypatch.setattr(RaftService, "startService", start_named)
    return options


@pytest.mark.parametrize(("size", "early"), [(3, True), (1, True), (1, False)])
def test_a_machine_that_calls_its_node_restarts_with_its_state(named, size, early):
    named["early"] = early
    with Deployment(Asking, nodes=size) as cluster:
        assert [cluster.write(0), cluster.write(0)] == [1, 2]
        for id in sorted(cluster.nodes):
            cluster.install(id)
            assert cluster.nodes[id].status()["checkpoint_index"] > 2
            cluster.advance(2)
        assert [each.replica.machine.total for each in cluster.nodes.values()] == [2] * size
        assert (cluster.write(0), cluster.problems()) == (3, [])


def test_a_refused_start_leaves_no_name_no_request_and_no_record_of_itself(named):
    waiting = []

    class Changed(Adder):
        step = 2

        def apply(self, command, context):
            for call in (self.node.write_once(0), self.node.write(0), self.node.when_leader()):
                waiting.append(call)
                call.addErrback(lambda _, call=call: waiting.remove(call))
            return super().apply(command, context)

    with Deployment(Adder) as cluster:
        cluster.write(0)
        starts = (cluster.directory("n1") / "lives").read_bytes()
        with pytest.raises(BadConfiguration, match="this code replays"):
            cluster.install("n1", Changed)
        assert not waiting
        assert (cluster.directory("n1") / "lives").read_bytes() == starts
        with pytest.raises(NoSuchNode):
            raft.status("n1")
