"""Only a call whose next jump may pass the limit has its allocations restricted."""

import math

import pytest

from raft.objects import Durable, command
from raft.objects.isolation.memory import Growth, MemoryGauge
from raft.ops.data_limit import DATA_LIMIT
from raft.testing import InProcessCluster


@pytest.mark.parametrize(
    ("samples", "available", "ceiling"),
    [
        ([900, 900, 910], math.inf, None),
        ([100, 200], math.inf, None),
        ([100, 250], math.inf, 980),
        ([100, 300, 250], math.inf, 980),
        ([100, 300, 100], math.inf, None),
        ([100, 200], 300, 490),
    ],
)
def test_the_ceiling_depends_on_the_growth_and_on_what_is_left(samples, available, ceiling):
    growth = Growth(MemoryGauge(1000, iter(samples).__next__, lambda: available))
    assert not any(growth.is_fatal() for _ in samples)
    assert growth.ceiling_bytes == ceiling


def test_an_embedded_node_sets_no_limit():
    class App(Durable):
        @command
        def ping(self) -> None: ...

    with InProcessCluster(App, nodes=1) as cluster:
        gauge = cluster.nodes["n1"].context.extension.isolation.watch.gauge
        assert gauge.restrict != DATA_LIMIT.restrict
