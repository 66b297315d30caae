"""Jobs that are records, and the backoff that any queue may ask for."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from uuid import UUID

import pytest
from pydantic import BaseModel

from raft.aio import AsyncCoordination
from raft.errors import BadCommand, BadConfiguration, CommandError, Timeout
from raft.objects import BlockingProxy, Durable, command
from raft.objects.durable.queues.job_values import JobFacts, JobType, plain_job
from raft.testing import check_determinism


@dataclass
class Charge:
    id: UUID
    amount: Decimal
    due: datetime


class Refund(BaseModel):
    id: UUID


@dataclass
class Payment:
    amount: Decimal


@dataclass
class Renamed:
    id: UUID
    due: datetime
    total: Decimal = Decimal(0)


CHARGE = Charge(UUID(int=7), Decimal("19.90"), datetime(2030, 1, 1, tzinfo=UTC))
REFUND = Refund(id=UUID(int=8))


class Shop(Durable):
    @command
    def put(self, job: Charge | Refund) -> None:
        self.enqueue("money", job)

    @command
    def put_untyped(self) -> None:
        self.enqueue("money", {"amount": Decimal(1)})


class Remote(BlockingProxy, Shop): ...


pytestmark = pytest.mark.raft_cluster(machine=Shop)


def test_a_worker_of_each_kind_gets_the_record_back(raft_cluster):
    async def take():
        async with AsyncCoordination(raft_cluster.async_client()) as coordination:
            await coordination.queue("money", Charge | Refund).put(REFUND)
            return [(await coordination.queue("money", Charge | Refund).get()).value for _ in "ab"]

    for job in (CHARGE, REFUND, CHARGE):
        Remote(raft_cluster).put(job)
    with raft_cluster.blocking_coordination().queue("money", Charge).get() as job:
        assert job.value == CHARGE
    queue = raft_cluster.coordination().queue("money", Refund)
    assert raft_cluster.run(queue.get()).value == REFUND
    assert asyncio.run(take()) == [CHARGE, REFUND]


def test_the_worker_s_class_may_have_another_name_and_fewer_fields(raft_cluster):
    Remote(raft_cluster).put(CHARGE)
    job = raft_cluster.blocking_coordination().queue("money", Payment).get()
    assert job.value == Payment(Decimal("19.90"))


def test_a_field_that_is_renamed_with_its_class_does_not_get_its_default():
    with pytest.raises(ValueError, match="it has amount and lacks total"):
        JobType(Renamed).typed(plain_job(CHARGE)[0], JobFacts(marks=b""))


def test_a_job_of_another_type_is_put_back_and_ends_as_failed(raft_cluster, caplog):
    queue = raft_cluster.blocking_coordination().queue("money", Charge)
    raft_cluster.blocking_coordination().queue("money").put("text", attempts=1)
    queue.put(CHARGE, attempts=1)
    job = queue.get()
    assert job.value == CHARGE
    job.back()
    assert [value for _, value in queue.failed()] == ["text", CHARGE]
    assert "has another type" in caplog.text


def test_what_would_not_come_back_is_refused(raft_cluster):
    with pytest.raises(CommandError, match="make the job a record"):
        Remote(raft_cluster).put_untyped()
    coordination = raft_cluster.blocking_coordination()
    with pytest.raises(BadCommand, match="expected Charge"):
        coordination.queue("money", Charge).put(REFUND)
    with pytest.raises(BadConfiguration, match="item_type"):
        coordination.queue("money", complex)
    assert coordination.queue("money").counts()["ready"] == 0


@pytest.mark.raft_cluster
def test_any_queue_may_ask_for_a_growing_delay(raft_cluster):
    queue = raft_cluster.blocking_coordination().queue("plain", backoff=True)
    queue.put(1)
    for seconds in (8, 32):
        with pytest.raises(ZeroDivisionError), queue.get(timeout=3) as job:
            print(job.value / 0)
        with pytest.raises(Timeout):
            queue.get(timeout=seconds - 2)
    assert queue.get(timeout=3).attempt == 3


def test_the_check_of_determinism_says_that_it_is_not_needed():
    with pytest.raises(BadConfiguration, match="need not be deterministic"):
        check_determinism(Shop, [["put_untyped"]], processes=0)
