"""One node with the coordination machine, in a process of its own."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster


@pytest.fixture(scope="session")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("contract"), 1, machine="coordination")
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses) as client:
            client.read(["usage"], 60)
        yield cluster.addresses[0]
    finally:
        cluster.destroy()


@pytest.fixture
def admin(address: str) -> Iterator[BlockingClient]:
    with BlockingClient(address, timeout_seconds=30) as client:
        yield client
