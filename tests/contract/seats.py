"""The clients of the contract tests, behind one interface."""

from __future__ import annotations

from collections.abc import Iterator
from functools import wraps
from typing import Any

import attrs
import pytest
from twisted.internet.threads import deferToThread

from raft.blocking import BlockingClient
from raft.testing.processes import ProcessCluster


def in_thread(test: Any) -> Any:
    """Run a test that blocks beside the reactor."""
    return wraps(test)(lambda **fixtures: deferToThread(test, **fixtures))


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("three"))
    try:
        cluster.start_processes()
        with BlockingClient(cluster.addresses) as client:
            client.read(["count"], 60)
        yield cluster
    finally:
        cluster.destroy()


@attrs.frozen
class Seat:
    row: int
