"""C10: a wrong clock runs no dated timer early, and a right one runs it soon after an outage."""

from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from raft import RaftService
from raft.objects import BlockingProxy, Durable, command, query
from raft.objects.durable.timers import date_guard
from tests.node.deployment import Deployment

HOUR = 3600
DAY = 24 * HOUR
YEAR = 366 * DAY


class Club(Durable):
    invoices: int = 0

    @command
    def join(self, seconds: float) -> None:
        self.start_timer("bill", datetime.now(UTC) + timedelta(seconds=seconds), self.bill)

    @command
    def delay(self, seconds: float) -> None:
        self.start_timer("delay", seconds, self.bill)

    @command
    def bill(self) -> None:
        self.invoices += 1

    @query
    def count(self) -> int:
        return self.invoices


class Remote(BlockingProxy, Club): ...


@pytest.fixture(autouse=True)
def ahead(monkeypatch):
    """Return the seconds by which each node's clock is ahead of the date that the tool trusts."""
    seconds, start = Counter(), RaftService.startService

    def start_with_own_clock(node):
        date = node.date
        node.date = lambda: date() + seconds[node.id]
        start(node)

    monkeypatch.setattr(RaftService, "startService", start_with_own_clock)
    return seconds


@pytest.fixture
def cluster(nodes):
    with Deployment(Club, nodes=nodes) as found:
        found.write(["join", {"seconds": 3 * HOUR}])
        yield found


def invoices_after(cluster, seconds):
    for _ in range(seconds):
        # The tool would skip a longer time.
        cluster.advance(1)
    return Remote(cluster).count()


def outage(cluster, ahead, seconds, returning=None):
    for id in (ids := sorted(cluster.nodes)):
        cluster.crash(id)
        ahead[id] += seconds
    for id in returning or ids:
        cluster.restart(id)


@pytest.mark.parametrize("nodes", [3])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_leader_that_is_ahead_of_the_others_runs_only_delays(
    cluster, ahead, restarts, logged_texts
):
    ahead[wrong := cluster.follower] = 5 * HOUR
    if restarts:
        cluster.install(wrong)
        cluster.advance(1)
    cluster.run(cluster.caller.transfer_leadership(wrong))
    Remote(cluster).delay(1)
    assert (invoices_after(cluster, 15), cluster.leader) == (1, wrong)
    assert sum("ahead of the clocks of most voters" in each for each in logged_texts) == 1
    ahead.clear()
    cluster.advance(3 * HOUR - 60)
    assert invoices_after(cluster, 1) == 1
    cluster.advance(60)
    assert invoices_after(cluster, 1) == 2


@pytest.mark.parametrize("nodes", [1, 3])
def test_clocks_that_all_jump_wait_a_second_for_each_hour(cluster, ahead, logged_texts):
    assert invoices_after(cluster, 5) == 0
    ahead.update(dict.fromkeys(cluster.nodes, 12 * HOUR))
    assert invoices_after(cluster, 9) == 0
    assert invoices_after(cluster, 7) == 1
    assert any("12 hours ahead" in each for each in logged_texts)


@pytest.mark.parametrize("nodes", [1])
def test_a_single_node_does_not_trust_a_wrong_clock_after_restarts(cluster, ahead):
    for seconds in (YEAR, 0):
        outage(cluster, ahead, seconds)
        assert invoices_after(cluster, 10) == 0
        cluster.run(cluster.nodes["n1"].take_snapshot())
    outage(cluster, ahead, 4 * HOUR - YEAR)
    assert invoices_after(cluster, 6) == 1


@pytest.mark.parametrize("nodes", [3])
@pytest.mark.parametrize("returning", [None, ["n1", "n3"]])
def test_a_timer_runs_within_seconds_after_a_long_outage(cluster, ahead, returning):
    outage(cluster, ahead, YEAR, returning)
    assert invoices_after(cluster, 3) == 1


@pytest.mark.parametrize("nodes", [3])
def test_a_leader_that_was_behind_delays_no_later_timer(cluster, ahead):
    ahead[wrong := cluster.leader] = -YEAR
    cluster.advance(4 * HOUR)
    cluster.crash(wrong)
    assert invoices_after(cluster, 3) == 1


@pytest.mark.parametrize("nodes", [1])
def test_idle_time_does_not_count_as_an_outage(cluster, ahead):
    for _ in range(40):
        ahead["n1"] += date_guard.RECORD_SECONDS
        invoices_after(cluster, 3)
    Remote(cluster).join(1)
    assert invoices_after(cluster, 2) == 2


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_date_that_a_test_sets_is_trusted_at_once(cluster):
    cluster.date += timedelta(days=31)
    assert invoices_after(cluster, 3) == 1
