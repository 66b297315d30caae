"""Timers at dates, the retries of jobs, and the tools that let a test's time pass."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest
import pytest_twisted
from twisted.internet.task import LoopingCall

from raft.aio import AsyncCoordination
from raft.errors import BadConfiguration, CommandError, CommandFailed, LeaseLost, Refused
from raft.objects import AsyncProxy, BlockingProxy, DeferredProxy
from raft.testing import SimCluster
from tests.objects.loading import load

DAY = 86_400
SOURCE = """
from datetime import UTC, timedelta

class Shop(Durable):
    rung: list[tuple[str, datetime]] = []

    @command
    def at(self, name: str, date: datetime) -> None:
        self.start_timer(name, date, self.ring, name)

    @command
    def after(self, name: str, delay: timedelta) -> None:
        self.start_timer(name, delay, self.ring, name)

    @command
    def cancel(self, name: str) -> bool:
        return self.cancel_timer(name)

    @command
    def ring(self, name: str) -> None:
        self.rung.append((name, datetime.now(UTC)))

    @command
    def daily(self) -> None:
        self.enqueue("mail", "daily")
        self.start_timer("daily", datetime.now(UTC) + timedelta(days=1), self.daily)

    @command
    def put(self, count: int, size: int = 0, delay: float = 0) -> None:
        for number in range(count):
            self.enqueue("mail", [number, "x" * size], delay=delay)

    @query
    def names(self) -> list[str]:
        return [name for name, _ in self.rung]

    @query
    def dates(self) -> list[datetime]:
        return [*(date for _, date in self.rung), self.context.date, datetime.now(UTC)]

    @query
    def index(self) -> int:
        return self.context.index
"""
Shop = load(SOURCE).Shop
pytestmark = pytest.mark.raft_cluster(machine=Shop)


class RemoteShop(BlockingProxy, Shop): ...


class DeferredShop(DeferredProxy, Shop): ...


class AsyncShop(AsyncProxy, Shop): ...


@pytest.fixture
def shop(raft_cluster):
    return RemoteShop(raft_cluster)


def test_dates_and_delays_fall_due_in_order_and_on_time(raft_cluster, shop):
    start = raft_cluster.date
    for days in (20, 3, 29):
        shop.at(f"date {days}", start + timedelta(days=days))
        shop.after(f"delay {days}", timedelta(days=days, hours=-1))
    shop.at("replaced", start + timedelta(days=1))
    shop.after("replaced", timedelta(days=40))
    shop.at("cancelled", start + timedelta(days=1))
    assert shop.cancel("cancelled")
    shop.at("past", start - timedelta(days=9))
    raft_cluster.advance(30 * DAY)
    kinds = [f"{kind} {days}" for days in (3, 20, 29) for kind in ("delay", "date")]
    assert shop.names() == ["past", *kinds]
    hours = [(each - start) / timedelta(hours=1) for each in shop.dates()]
    assert hours == pytest.approx([0, 71, 72, 479, 480, 695, 696, 720, 720], abs=0.001)
    assert raft_cluster.nodes[raft_cluster.leader].status()["timer_count"] == 1


def test_a_date_follows_the_calendar_through_an_outage_and_a_delay_does_not(raft_cluster, shop):
    shop.at("date", raft_cluster.date + timedelta(days=1))
    shop.after("delay", timedelta(days=1))
    (_, due, *_), _ = raft_cluster.run(raft_cluster.client().read(["$timers", False, 9]))
    assert due == pytest.approx(DAY, abs=5)
    for id in (ids := sorted(raft_cluster.nodes)):
        raft_cluster.crash(id)
    raft_cluster.advance(2 * DAY)
    for id in ids:
        raft_cluster.restart(id)
    raft_cluster.advance(3)
    assert shop.names() == ["date"]


def test_a_date_is_listed_with_its_remaining_time_after_a_restart(raft_cluster, shop):
    raft_cluster.advance(2 * DAY)
    shop.at("date", raft_cluster.date + timedelta(days=1))
    raft_cluster.advance(1)
    for node in raft_cluster.nodes.values():
        raft_cluster.run(node.take_snapshot())
    raft_cluster.deploy(Shop)
    ((_, due, *_),) = raft_cluster.run(raft_cluster.client().read(["$timers", False, 9]))
    now = raft_cluster.nodes[raft_cluster.leader].status()["cluster_time"]
    assert due - now == pytest.approx(DAY, abs=60)


def test_mistakes_with_time_name_their_remedy(shop, logged_texts):
    with pytest.raises(CommandFailed):
        shop.at("naive", datetime(2030, 1, 1))  # noqa: DTZ001
    assert any("needs a datetime with a time zone" in each for each in logged_texts)
    with pytest.raises(CommandError, match=r"only a command has self\.context\.index"):
        shop.index()


def test_the_simulated_cluster_shows_its_date_too():
    with SimCluster(Shop) as cluster:
        from_context, from_clock = RemoteShop(cluster).dates()
    assert abs(from_context - from_clock) < timedelta(seconds=0.001)
    assert abs(from_clock - datetime.now(UTC)) > timedelta(days=1)


def test_the_retries_of_a_job_outlast_ten_minutes_and_then_show_in_the_status(raft_cluster, shop):
    coordination, attempts = raft_cluster.coordination(), {"mail": [], "other": []}

    async def work(name):
        async for job in coordination.queue(name):
            attempts[name].append(raft_cluster.seconds)
            await job.back()

    raft_cluster.advance(2)
    shop.put(1)
    raft_cluster.run(coordination.queue("other").put(0))
    for name in attempts:
        coordination._access.run(work(name)).addErrback(lambda _: None)
    raft_cluster.advance(3600)
    spans = {name: [round(each - at[0]) for each in at] for name, at in attempts.items()}
    assert spans == {"mail": [0, 8, 40, 168, 680], "other": [0] * 5}
    status = raft_cluster.nodes[raft_cluster.leader].status()
    assert (status["failed_jobs"], status["failed_job_count"]) == ({"mail": 1, "other": 1}, 2)
    assert [each["kind"] for each in status["problems"]] == ["jobs"]


@pytest.mark.slow
def test_one_command_puts_many_jobs_up_to_a_named_limit(raft_cluster, shop):
    shop.put(10_000, 200)
    for count, size in ((50_001, 0), (100, 200_000)):
        with pytest.raises(CommandError, match="50,000 jobs with 16 MiB"):
            shop.put(count, size)
    assert raft_cluster.blocking_coordination().queue("mail").counts()["ready"] == 10_000


def test_a_month_keeps_the_leases_of_live_clients_and_ends_the_others(raft_cluster, shop):
    live, dead = raft_cluster.coordination(), raft_cluster.coordination(3600)
    holds = [raft_cluster.run(each.lock(str(id(each))).acquire()) for each in (live, dead)]
    raft_cluster.crash(dead)
    days = []
    loop = LoopingCall(lambda: days.append(round(raft_cluster.seconds / DAY)))
    loop.clock = live.clock
    loop.start(10 * DAY)
    raft_cluster.advance(30.5 * DAY)
    assert days == [0, 10, 20, 30]
    remote = DeferredShop(raft_cluster.client())
    raft_cluster.run(remote.using(holding=holds[0]).ring("held"))
    with pytest.raises(LeaseLost):
        raft_cluster.run(remote.using(holding=holds[1]).ring("lost"))
    assert shop.names() == ["held"]


def test_an_asyncio_worker_keeps_up_with_a_month(raft_cluster):
    async def main():
        client, done = raft_cluster.async_client(), []
        shop = AsyncShop(client)

        async def work():
            async for job in AsyncCoordination(client).queue("mail"):
                async with job:
                    await shop.using(finishing=job).ring("done")
                    done.append((round(raft_cluster.seconds / DAY), job.attempt))

        worker = asyncio.create_task(work())
        await shop.daily()
        await raft_cluster.advance_async(30.5 * DAY)
        worker.cancel()
        assert done == [(day, 1) for day in range(31)]

    asyncio.run(main())


def test_the_timers_of_coordination_run_during_a_skip(raft_cluster, shop):
    shop.put(1, delay=2 * DAY)
    client, start = raft_cluster.client(), raft_cluster.date.timestamp()
    raft_cluster.run(client.write(["schedule", "s", start + DAY, DAY, ["add", "days", 1]]))
    raft_cluster.advance(3.5 * DAY)
    assert raft_cluster.run(client.read(["get", "days"]))[0] == 3
    assert raft_cluster.run(client.read(["queue", "mail"]))["ready"] == 1


def test_a_release_is_deployed_rolled_back_and_migrated_in_a_line_each(raft_cluster, shop):
    migration = """
    @migration(2, keep_serving=True)
    def reverse(self) -> None:
        self.rung.reverse()
        1 / (len(self.rung) - 2)
"""
    second = load(SOURCE.replace("(Durable)", "(Durable, version=2)") + migration).Shop
    shop.ring("a")
    with pytest.raises(BadConfiguration, match=r"n1 does not start: .*rung"):
        raft_cluster.deploy(load(SOURCE.replace("tuple[str, datetime]] =", "int] =")).Shop)
    raft_cluster.deploy(second)
    shop.ring("b")
    raft_cluster.deploy(Shop)
    raft_cluster.deploy(second)
    with pytest.raises(Refused, match="ZeroDivisionError"):
        raft_cluster.migrate()
    shop.ring("c")
    raft_cluster.migrate()
    with pytest.raises(BadConfiguration, match="migrated to version 2"):
        raft_cluster.deploy(Shop)
    assert (shop.names(), len(raft_cluster.nodes)) == (["c", "b", "a"], 3)


@pytest_twisted.ensureDeferred
async def test_a_twisted_test_may_await_the_fixture(raft_cluster):
    remote = DeferredShop(raft_cluster.client())
    await remote.ring("a")
    assert await remote.names() == ["a"]
