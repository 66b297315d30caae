"""A node names no cluster in its handshake until it has committed an entry."""

import pytest
from attrs import evolve

from raft.errors import Timeout
from raft.node.frontend import client_service


@pytest.mark.raft_cluster(nodes=1)
def test_a_client_does_not_use_another_cluster_that_it_met_during_its_start(
    raft_cluster, monkeypatch
):
    client, ids = raft_cluster.client(), iter([""])
    raft_cluster.run(client.write(["set", "a", 1]))
    monkeypatch.setattr(
        client_service,
        "evolve",
        lambda it, **more: (
            evolve(it, **more | {"cluster_id": next(ids, "other")})
            if "relays" in more
            else evolve(it, **more)
        ),
    )
    raft_cluster.crash("n1")
    raft_cluster.restart("n1")
    raft_cluster.advance(3)
    ids = iter([""])
    with pytest.raises(Timeout, match="belongs to cluster other"):
        raft_cluster.run(client.write(["set", "a", 2]))
