"""Tests of the booking service: `pytest examples/booking`."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest
from hall import Hall, SeatTaken

from raft.objects import BlockingProxy, DeferredProxy
from raft.testing import InProcessCluster, SimCluster

NOW = datetime(2030, 1, 1, tzinfo=UTC)


class BlockingHall(BlockingProxy, Hall): ...


class DeferredHall(DeferredProxy, Hall): ...


def test_a_seat_stays_taken_when_the_leader_dies() -> None:
    with SimCluster(Hall, seed=1) as cluster:
        hall = BlockingHall(cluster)
        booking = hall.book("A1", Decimal("12.50"), NOW)
        cluster.crash(cluster.leader)
        assert hall.find("A1") == booking
        with pytest.raises(SeatTaken):
            hall.book("A1", Decimal(1), NOW)


@pytest.mark.raft_cluster(machine=Hall)
def test_a_follower_hears_of_a_booking(raft_cluster: InProcessCluster) -> None:
    hall = DeferredHall(raft_cluster.client())
    news = hall.next_change(raft_cluster.run(hall.next_change()))
    raft_cluster.run(hall.book("A1", Decimal(10), NOW))
    assert set(raft_cluster.run(news).keys or ()) == {("seats", "A1"), ("takings", None)}
