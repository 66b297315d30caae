"""A replicated class on embedded nodes and under twistd, and reads that wait for a leader."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet.defer import CancelledError, gatherResults

from raft.errors import NodeStopped, NotApplied, Timeout
from raft.testing.processes import ProcessCluster
from tests.objects.shop import DeferredShop, OutOfStock, Shop

BOOKING = Path(__file__).parents[2] / "examples" / "booking"

pytestmark = pytest.mark.raft_cluster(machine=Shop)


def without_leader(cluster):
    """Kill the leader; return another node."""
    leader = cluster.leader
    cluster.crash(leader)
    return next(node for id, node in cluster.nodes.items() if id != leader)


def test_every_embedded_node_takes_calls_at_once(raft_cluster):
    shops = [DeferredShop(node) for node in raft_cluster.nodes.values()]
    totals = raft_cluster.run(gatherResults([shop.add("a") for shop in shops * 1000]))
    assert sorted(totals) == list(range(1, 3001))
    for shop in shops:
        assert raft_cluster.run(shop.page()) == {"a": 3000}
        with pytest.raises(OutOfStock):
            raft_cluster.run(shop.take(["a", "b"]))


def test_an_embedded_proxy_waits_through_an_election(raft_cluster):
    raft_cluster.run(DeferredShop(raft_cluster.client()).add("a"))
    shop = DeferredShop(without_leader(raft_cluster))
    calls = [shop.page("a", 1), shop.add("b")]
    assert raft_cluster.run(gatherResults(calls)) == [{"a": 1}, 1]


@pytest.mark.parametrize("consistency", ["", "linearizable", "lease"])
def test_a_read_with_retry_waits_for_a_leader(raft_cluster, consistency):
    node = without_leader(raft_cluster)
    with pytest.raises(NotApplied):
        raft_cluster.run(node.read(["page"]))
    assert raft_cluster.run(node.read(["page"], 10, consistency=consistency, retry=True)) == {}


def test_a_read_with_retry_ends_at_its_timeout_or_with_its_node(raft_cluster):
    node = without_leader(raft_cluster)
    raft_cluster.crash(
        next(id for id, it in raft_cluster.nodes.items() if it.running and it is not node)
    )
    with pytest.raises(Timeout):
        raft_cluster.run(node.read(["page"], 5, retry=True))
    waiting = node.read(["page"], 5, retry=True)
    node.stopService()
    with pytest.raises(NodeStopped):
        raft_cluster.run(waiting)


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_example_runs_under_twistd(tmp_path, monkeypatch):
    paths = [str(BOOKING), *filter(None, [os.environ.get("PYTHONPATH")])]
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(paths))
    cluster = ProcessCluster(tmp_path, machine="hall:Hall")
    try:
        await cluster.start()
        command = [sys.executable, BOOKING / "book.py", "A1", *cluster.addresses]
        first, second = (subprocess.check_output(command, text=True, timeout=60) for _ in "12")
    finally:
        cluster.destroy()
    assert first.startswith("Booking(id=UUID(")
    assert second == f"A1 is taken: {first}"


@pytest.mark.integration
def test_the_tests_of_the_example_pass():
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-c", os.devnull]
    done = subprocess.run([*command, BOOKING], capture_output=True, text=True, timeout=60)
    assert "3 passed" in done.stdout, done.stdout


def test_the_example_is_short():
    assert len(list(filter(None, (BOOKING / "hall.py").read_text().splitlines()))) <= 30


def test_requests_do_not_retry_without_a_leader(raft_cluster):
    node = without_leader(raft_cluster)
    other = next(id for id, it in raft_cluster.nodes.items() if it is not node)
    raft_cluster.crash(other)
    raft_cluster.until(lambda: node.leader() is None)
    read, tries = node.components.frontend.routing.reads.read, []
    node.components.frontend.routing.reads = SimpleNamespace(
        read=lambda *terms: tries.append(1) or read(*terms)
    )
    reads = [node.read(["page"], 60, retry=True) for _ in range(1000)]
    raft_cluster.advance(5)
    reads.pop().addErrback(lambda failure: failure.trap(CancelledError)).cancel()
    assert len(tries) == 1000
    raft_cluster.restart(other)
    assert raft_cluster.run(gatherResults(reads)) == [{}] * 999
