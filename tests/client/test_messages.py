"""The messages of common failures, as the user of each kind of client reads them."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from typing import Any

import pytest
import pytest_twisted

from raft import RaftClient
from raft.blocking import BlockingClient
from raft.cli import main as cli
from raft.errors import NodeStopped, Timeout
from raft.testing import InProcessCluster

SET = ["set", "a", 1]
NO_LEADER = "There is no leader: an election is in progress, or no majority is reachable."


@pytest.fixture
def refusing() -> Iterator[str]:
    """Yield an address at which nothing listens."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


def refused(address: str, outcome: str = "; the write was not applied") -> str:
    return f"Timed out after 0.5 s{outcome}. Cannot connect to {address}: connection refused."


@pytest.mark.integration
@pytest_twisted.ensureDeferred
async def test_the_twisted_client_names_timeout_outcome_and_cause(refusing: str) -> None:
    client = RaftClient(refusing, timeout_seconds=0.5)
    calls = {
        "; the write was not applied": client.write(SET),
        "; the change was not applied": client.remove("n1", 0.5),
        "": client.read(["get", "a"]),
    }
    for outcome, call in calls.items():
        with pytest.raises(Timeout) as raised:
            await call
        assert str(raised.value) == refused(refusing, outcome)
    await client.close()


@pytest.mark.integration
def test_the_blocking_client_and_the_command_line_say_the_same(
    refusing: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with BlockingClient(refusing) as client, pytest.raises(Timeout) as raised:
        client.write(SET, 0.5)
    assert str(raised.value) == refused(refusing)
    assert cli.run(["kv", "set", "a", "1", "-e", refusing, "--timeout", "0.5"]) == 1
    assert capsys.readouterr().err == f"raft: {refused(refusing)}\n"


def message_of(cluster: InProcessCluster, call: Any, kind: type[Exception] = Timeout) -> str:
    with pytest.raises(kind) as raised:
        cluster.run(call)
    return str(raised.value)


def test_a_cluster_that_loses_its_majority_says_so_to_every_caller() -> None:
    with InProcessCluster() as cluster:
        node, client = cluster.nodes[str(cluster.leader)], cluster.client()
        plain, coordination = cluster.client(sessions=False), cluster.coordination()
        for call in (client.write(SET), plain.write(SET), node.write_once(SET)):
            cluster.run(call)
        for id in cluster.nodes.keys() - {node.id}:
            cluster.crash(id)
        unknown = r"Timed out( after 2 s)?; the write may or may not have been applied\. "
        for call in [
            *(each.write(SET, 2) for each in (client, plain, node)),
            node.write_once(SET, 2),
        ]:
            assert re.fullmatch(unknown + r"[A-Z][^.()]+[.?]", message_of(cluster, call))
        not_applied = f"Timed out after 2 s; the write was not applied. {NO_LEADER}"
        assert message_of(cluster, node.write_once(SET, 2)) == not_applied
        read = node.read(["get", "a"], 2, retry=True)
        assert message_of(cluster, read) == f"Timed out after 2 s. {NO_LEADER}"
        lock = coordination.lock("l").acquire(timeout=1)
        assert message_of(cluster, lock) == f"Timed out after 1 s. {NO_LEADER}"
        cluster.run(node.stopService())
        assert message_of(cluster, node.write(SET), NodeStopped).startswith("The node is stopped")


def test_a_lock_that_is_held_does_not_blame_the_cluster() -> None:
    with InProcessCluster() as cluster:
        cluster.run(cluster.coordination().lock("l").acquire())
        waiting = cluster.coordination().lock("l").acquire(timeout=1)
        assert message_of(cluster, waiting) == "Timed out after 1 s. Nothing was granted."
