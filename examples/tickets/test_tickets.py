"""Tests of the ticket service, in each calling style: `pytest examples/tickets`."""

import asyncio

import pytest
from mailer import RemoteTickets, worker
from tickets import Tickets, Unavailable

from raft.aio import AsyncCoordination
from raft.errors import LeaseLost
from raft.objects import AsyncProxy, DeferredProxy
from raft.testing import InProcessCluster, SimCluster


class AsyncTickets(AsyncProxy, Tickets): ...


class DeferredTickets(DeferredProxy, Tickets): ...


@pytest.mark.raft_cluster(machine=Tickets)
def test_a_reservation_expires_with_one_mail(raft_cluster: InProcessCluster) -> None:
    tickets = RemoteTickets(raft_cluster)
    order = tickets.reserve("A1", "ada@example.com")
    raft_cluster.advance(601)
    assert worker.drain(raft_cluster) == 1
    assert tickets.history(order) == ("reserved", "expired", "mailed")


@pytest.mark.raft_cluster(machine=Tickets)
def test_the_job_of_a_dead_worker_goes_to_another(raft_cluster: InProcessCluster) -> None:
    async def main() -> None:
        dead, tickets = raft_cluster.async_client(), AsyncTickets(raft_cluster)
        await tickets.pay(order := await tickets.reserve("A1", "ada@example.com"))
        await AsyncCoordination(dead).queue("mail").get()
        raft_cluster.crash(dead)
        await raft_cluster.advance_async(30)
        worker.drain(raft_cluster)
        assert await tickets.history(order) == ("reserved", "paid", "mailed")

    asyncio.run(main())


@pytest.mark.raft_cluster(machine=Tickets)
def test_an_importer_that_lost_its_lock_reserves_nothing(raft_cluster: InProcessCluster) -> None:
    tickets, c = DeferredTickets(raft_cluster.client()), raft_cluster.coordination()
    hold = raft_cluster.run(c.lock("import").acquire())
    raft_cluster.cut_off(c)
    raft_cluster.advance(11)
    with pytest.raises(LeaseLost):
        raft_cluster.run(tickets.using(holding=hold).reserve("A1", "ada@example.com"))


def test_a_timer_outlasts_its_leader() -> None:
    async def main(tickets: AsyncTickets) -> None:
        order = await tickets.reserve("A1", "ada@example.com", seconds=30)
        cluster.crash(cluster.leader)
        cluster.run(45)
        with pytest.raises(Unavailable):
            await tickets.pay(order)

    with SimCluster(Tickets, seed=1) as cluster:
        asyncio.run(main(AsyncTickets(cluster)))
