"""What a node makes of the results of `restore` and `snapshot`."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future

import pytest
from twisted.internet.defer import Deferred, fail, succeed

from raft.errors import StateMachineFailed
from raft.replica import Replica
from raft.testing import InProcessCluster, MachineFault, SimCluster
from tests.node.deployment import Adder


def restore_returning(result):
    class Machine(Adder):
        def restore(self, chunks):
            super().restore(chunks)
            return result(self)

    source = Replica(Adder())
    source.machine.total = 7
    (replica := Replica(Machine())).restore(*source.snapshot())
    return replica.machine.total


def finished():
    (future := Future()).set_result(None)
    return future


@pytest.mark.parametrize(
    "result", [lambda it: it, lambda it: it.total, lambda _: succeed(1), lambda _: finished()]
)
def test_a_restore_that_has_done_its_work_may_return_something(result):
    assert restore_returning(result) == 7


@pytest.mark.filterwarnings("ignore:coroutine 'sleep' was never awaited")
@pytest.mark.parametrize(
    ("result", "text"),
    [
        (lambda _: Deferred(), "an unfinished Deferred"),
        (lambda _: succeed(1).addCallback(lambda _: Deferred()), "an unfinished Deferred"),
        (lambda _: fail(KeyError()), "could not be restored: KeyError"),
        (lambda _: Future(), "an unfinished Future"),
        (lambda _: asyncio.sleep(0), "an unfinished coroutine"),
        (lambda _: (each for each in "a"), "an unfinished generator"),
        (lambda it: type(it)(), "another Machine"),
        (lambda _: Adder(), "another Adder"),
    ],
)
def test_one_that_has_not_stops_the_node(result, text):
    with pytest.raises(StateMachineFailed, match=text):
        restore_returning(result)


def test_a_storm_says_so_too():
    kind = type("Later", (Adder,), {"restore": lambda self, chunks: Deferred()})
    with pytest.raises(MachineFault, match="an unfinished Deferred"), SimCluster(kind) as cluster:
        cluster.storm(100, lambda _: 1)


@pytest.mark.parametrize("result", [b"1", "1", None])
def test_a_snapshot_without_a_list_is_named(result):
    kind = type("Bare", (Adder,), {"snapshot": lambda self: result})
    text = r"must return chunks of bytes, as in the list \[content\]"
    with pytest.raises(MachineFault, match=text), SimCluster(kind) as cluster:
        cluster.storm(10, lambda _: 1)
    with InProcessCluster(kind, nodes=1) as cluster, pytest.raises(Exception, match=text):
        cluster.run(cluster.nodes["n1"].take_snapshot())
