"""Tests of the booking service: `pytest examples/booking`."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest
from bar import HallWithBar
from hall import Hall, SeatTaken

from raft.objects import BlockingProxy, BrokenReference, DeferredProxy
from raft.testing import InProcessCluster, SimCluster

NOW = datetime(2030, 1, 1, tzinfo=UTC)


class BlockingHall(BlockingProxy, Hall): ...


class BlockingBar(BlockingProxy, HallWithBar): ...


class DeferredHall(DeferredProxy, Hall): ...


def test_a_seat_stays_taken_when_the_leader_dies() -> None:
    with SimCluster(Hall, seed=1) as cluster:
        hall = BlockingHall(cluster)
        booking = hall.book("A1", Decimal("12.50"), NOW)
        cluster.crash(cluster.leader)
        assert hall.find("A1") == booking
        with pytest.raises(SeatTaken):
            hall.book("A1", Decimal(1), NOW)


@pytest.mark.raft_cluster(machine=HallWithBar)
def test_each_order_has_a_booked_seat(raft_cluster: InProcessCluster) -> None:
    hall = BlockingBar(raft_cluster)
    with pytest.raises(BrokenReference) as unbooked:
        hall.order("A1", "tea")
    assert (unbooked.value.target_key, unbooked.value.is_deleted) == ("A1", False)
    hall.book("A1", Decimal(10), NOW)
    order = hall.order("A1", "tea")
    with pytest.raises(BrokenReference) as waiting:
        hall.cancel("A1")
    assert (waiting.value.key, waiting.value.is_deleted) == (order, True)
    hall.serve(order)
    hall.cancel("A1")


@pytest.mark.raft_cluster(machine=Hall)
def test_a_follower_hears_of_a_booking(raft_cluster: InProcessCluster) -> None:
    hall = DeferredHall(raft_cluster.client())
    news = hall.next_change(raft_cluster.run(hall.next_change()))
    raft_cluster.run(hall.book("A1", Decimal(10), NOW))
    assert set(raft_cluster.run(news).keys or ()) == {("seats", "A1"), ("takings", None)}
