"""The messages about a hand-written state machine name the cause, and their advice works."""

import json

import msgspec
import pytest
import yaml
from zope.interface import implementer

from raft import IVersionedStateMachine, NodeSettings, RaftService, errors
from raft.codec import Codec
from raft.machines.kv import KeyValueStore
from tests.node.deployment import Adder, Deployment, logged
from tests.node.test_other_machine import start


class Parser(Adder):
    def apply(self, command, context):
        return json.loads(command) if command == "{" else yaml.safe_load(command)

    def query(self, query):
        return {}[query]


@pytest.mark.parametrize("command", ["{", "["], ids=["standard library", "installed package"])
def test_an_exception_is_located_in_the_application(command):
    with (
        Deployment(Parser, nodes=1) as cluster,
        logged() as lines,
        pytest.raises(errors.CommandFailed),
    ):
        cluster.write(command)
    assert [f"in {__file__}:" in each for each in lines if "command failed" in each] == [True]


def test_a_failed_query_is_not_blamed_on_an_entry():
    with (
        Deployment(Parser, nodes=1) as cluster,
        logged() as lines,
        pytest.raises(errors.CommandFailed),
    ):
        cluster.read("absent")
    (line,) = (each for each in lines if "KeyError" in each)
    assert ("entry" in line, "command" in line) == (False, False)


class Deposit(msgspec.Struct, tag=True):
    cents: int


class Typed(Adder):
    codec = Codec(Deposit)

    def apply(self, command, context):
        return command.cents


def test_the_refusal_of_a_typed_command_names_the_field():
    with Deployment(Typed) as cluster:
        writes = [cluster.caller.write(Deposit(each)) for each in (1, 9.5, 2)]
        with pytest.raises(errors.BadCommand, match=r"got `float` - at `\$.cents`"):
            cluster.run(writes[1])
        assert [cluster.run(writes[0]), cluster.run(writes[2])] == [1, 2]
        cluster.advance(3)
        assert (cluster.problems(), cluster.failures()) == ([], {})


def test_the_advice_to_skip_names_the_option_that_it_needs(logged_errors):
    with Deployment(type("Strict", (Parser,), {"stop_on_error": True}), nodes=1) as cluster:
        cluster.nodes["n1"].write("{").addErrback(lambda _: None)
        cluster.advance(1)
        assert "for a NodeProcess) and run raft skip" in str(cluster.failures()["n1"])
    logged_errors.flush()


@pytest.mark.parametrize("call", ["write", "write_once", "read"])
def test_a_node_that_was_never_started_says_so(call, tmp_path):
    node, found = (
        RaftService(NodeSettings("a", str(tmp_path), "tcp:0:interface=127.0.0.1"), KeyValueStore()),
        [],
    )
    getattr(node, call)(["get", "a"]).addErrback(lambda failure: found.append(str(failure.value)))
    assert ["has not been started" in each for each in found] == [True]


def test_a_node_that_has_stopped_does_not_say_that():
    with Deployment(Adder, nodes=1) as cluster:
        cluster.run((node := cluster.nodes["n1"]).stopService())
        with pytest.raises(errors.NodeStopped) as refusal:
            cluster.run(node.write(1))
    assert "started" not in str(refusal.value)


def refusal_of(former, new, nodes=1, has_snapshot=False):
    with Deployment(former, nodes=nodes) as cluster:
        cluster.write(1)
        if has_snapshot:
            cluster.run(cluster.nodes["n1"].take_snapshot())
        with pytest.raises(errors.BadConfiguration, match="has the data of") as refusal:
            start(cluster, new)
    assert "echo any" not in str(refusal.value)
    return str(refusal.value)


def test_a_corrected_machine_name_is_told_to_stay():
    former, new = (type("Ledger", (Adder,), {"machine_name": it}) for it in ("ledgr", "ledger"))
    assert 'leave it "ledgr"' in refusal_of(former, new, has_snapshot=True)


def test_a_new_version_with_other_results_is_not_advised_to_go_on(logged_errors):
    @implementer(IVersionedStateMachine)
    class InCents(Adder):
        version, active_version, step = 2, 1, 100

        def switch(self, version): ...

    assert "active_version" in refusal_of(Adder, InCents)
    logged_errors.flush()


def test_no_overruling_is_advised_where_the_replay_would_refuse_the_start_anyway():
    assert "a new cluster" in refusal_of(Adder, KeyValueStore, nodes=3)
