"""Blocking and asyncio code on a simulated cluster: proxies, locks and jobs in the test's time."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from raft.aio import AsyncCoordination
from raft.errors import AlreadyHeld, BadConfiguration, CommandError, LeaseLost, Timeout, WrongThread
from raft.objects import AsyncProxy, BlockingProxy
from raft.testing import InProcessCluster, SimCluster
from raft.testing.cluster.threads import STEP_SECONDS
from tests.objects.timed_hall import Hall, Taken


class AsyncHall(AsyncProxy, Hall): ...


class BlockingHall(BlockingProxy, Hall): ...


@pytest.fixture
def cluster():
    with InProcessCluster(Hall) as cluster:
        yield cluster


@pytest.fixture(params=[InProcessCluster, SimCluster])
def either(request):
    with request.param(Hall) as cluster:
        yield cluster


def test_a_blocking_command_depends_on_a_lock_and_finishes_a_job(cluster):
    threads, hall, c = threading.enumerate(), BlockingHall(cluster), cluster.blocking_coordination()
    hall.reserve("A1", "Ada", 20)
    with c.queue("mail").get() as item, c.lock("import") as hold:
        assert 20 < cluster.seconds < 23
        hall.using(holding=hold, finishing=item).rename("A2", "Bo")
        with pytest.raises(AlreadyHeld):
            c.lock("import").acquire()
    assert not any(c.queue("mail").counts().values())

    hold = c.lock("import").acquire()
    cluster.pause(c)
    with cluster.blocking_coordination().lock("import"), pytest.raises(LeaseLost):
        hall.using(holding=hold).rename("A2", "Cy")
    cluster.heal()
    cluster.until(hold.lost.done)
    assert (hall.holder("A2"), threading.enumerate()) == ("Bo", threads)


@pytest.mark.slow
def test_a_blocking_call_that_cannot_end_fails_and_takes_no_later_job(cluster):
    mail = cluster.blocking_coordination().queue("mail")
    with pytest.raises(Timeout):
        mail.get(timeout=5)
    with pytest.raises(AssertionError, match="within 60 s"):
        mail.get()
    mail.put("job")
    assert mail.get().attempt == 1


def test_a_crashed_client_can_leave_its_blocks_and_do_nothing_else(cluster):
    with cluster.blocking_coordination() as c, c.lock("import"):
        cluster.crash(c)
        with pytest.raises(AssertionError, match="has crashed"):
            c.get("key")
    assert cluster.blocking_coordination().lock("import").try_acquire() is None


def test_a_condition_may_call_the_cluster(cluster):
    hall, answers = BlockingHall(cluster), []
    hall.reserve("A1", "Ada", 10)
    cluster.until(lambda: answers.append(hall.holder("A1")) or not answers[-1])
    assert 10 < len(answers) < 100


def test_a_condition_that_calls_the_cluster_is_evaluated_at_the_timeout(cluster):
    hall = BlockingHall(cluster)
    hall.reserve("A1", "Ada", 600)
    end = cluster.seconds + 0.2
    cluster.until(lambda: hall.holder("A1") and cluster.seconds >= end, timeout=0.2)
    with pytest.raises(AssertionError, match="not met within"):
        cluster.until(lambda: hall.holder("A2"), timeout=0.2)


def test_time_advances_by_a_timedelta(cluster):
    start = cluster.seconds
    cluster.advance(timedelta(seconds=2))
    asyncio.run(cluster.advance_async(timedelta(seconds=1)))
    assert cluster.seconds - start == pytest.approx(3)


@pytest.mark.parametrize("seconds", ["60", math.nan])
def test_time_advances_only_by_a_duration(cluster, seconds):
    with pytest.raises(BadConfiguration, match="give a number of seconds"):
        cluster.advance(seconds)


def test_a_twisted_callback_cannot_block(cluster):
    c = cluster.blocking_coordination()
    with pytest.raises(WrongThread):
        cluster.run(cluster.coordination().get("key").addCallback(lambda _: c.get("key")))


def test_threads_take_turns_under_a_lock(cluster):
    c = cluster.blocking_coordination()

    def add(_):
        with c.lock("count"):
            c.set("count", c.counter("count").get() + 1)

    with ThreadPoolExecutor(4) as pool:
        adding = pool.map(add, range(20))
        add(None)
        list(adding)
    assert c.get("count").value == 21


@pytest.mark.real_clock
def test_a_thread_that_waits_does_not_outrun_the_clock_and_ends_with_the_cluster(cluster):
    mail = cluster.blocking_coordination().queue("mail")
    with ThreadPoolExecutor(1) as pool:
        began = cluster.seconds - time.monotonic()
        waiting = pool.submit(mail.get)
        time.sleep(0.2)
        ahead = cluster.seconds - time.monotonic() - began
        cluster.close()
        assert "cluster is closed" in str(waiting.exception(60))
    assert ahead < 2 * STEP_SECONDS


@pytest.mark.real_clock
def test_tasks_that_wait_do_not_outrun_the_clock_and_end_with_their_client(cluster):
    async def main():
        mail = AsyncCoordination(client := cluster.async_client()).queue("mail")
        began = cluster.seconds - time.monotonic()
        workers = asyncio.gather(*(mail.get() for _ in range(50)), return_exceptions=True)
        await asyncio.sleep(0.2)
        assert cluster.seconds - time.monotonic() - began < 2 * STEP_SECONDS
        cluster.crash(client)
        assert {type(each).__name__ for each in await workers} == {"NeverHappened"}

    asyncio.run(main())


@pytest.mark.real_clock
def test_threads_that_wait_do_not_outrun_the_clock(cluster):
    mail = cluster.blocking_coordination().queue("mail")
    with ThreadPoolExecutor(8) as pool:
        workers = [pool.submit(mail.get) for _ in range(8)]
        time.sleep(0.2)
        simulated, real = cluster.seconds, time.monotonic()
        time.sleep(0.5)
        ratio = (cluster.seconds - simulated) / (time.monotonic() - real)
        for number in range(8):
            mail.put(number)
        assert sorted(each.result().value for each in workers) == list(range(8))
    assert ratio < 2


def test_a_worker_task_does_its_jobs_while_the_test_advances(cluster):
    hall, done = AsyncHall(cluster), []

    async def work(c):
        async for item in c.queue("mail"):
            async with item, c.lock("mail") as hold:
                await hall.using(holding=hold, finishing=item).rename(item.value["seat"], "")
                done.append(round(cluster.seconds - began))

    async def main():
        async with cluster.async_client() as client, AsyncCoordination(client) as c:
            worker = asyncio.create_task(work(c))
            await asyncio.gather(*(hall.reserve(str(each), "Ada", each) for each in (5, 12)))
            await cluster.advance_async(20)
            worker.cancel()

    began = cluster.seconds
    asyncio.run(main())
    assert done == [5, 12]


def test_an_async_proxy_goes_through_an_election_and_follows_changes(either):
    async def main():
        hall = AsyncHall(either).using(timeout=20)
        news = asyncio.create_task(hall.next_change(await hall.next_change()))
        await asyncio.sleep(0.05)
        either.crash(either.leader)
        await hall.reserve("A1", "Ada")
        with pytest.raises(Taken):
            await hall.reserve("A1", "Bo")
        return (await news).keys, await hall.holder("A1")

    assert asyncio.run(main()) == ((("seats", "A1"),), "Ada")


def test_a_blocking_proxy_waits_for_a_change_that_a_timer_makes(either):
    hall = BlockingHall(either)
    hall.reserve("A1", "Ada", 5)
    change = hall.next_change(hall.next_change())
    assert ("seats", "A1") in change.keys
    with pytest.raises(AssertionError, match="did not"):
        hall.next_change(change)


@pytest.mark.parametrize("style", ["blocking", "asyncio"])
def test_a_job_is_refused_after_a_restore_until_the_queues_are_ready(cluster, style, tmp_path):
    client, path = cluster.client(), str(tmp_path / "backup")
    BlockingHall(cluster).flood(1)
    cluster.run(client.backup(path))
    # After the restore, the leader's next tick makes the queues ready.
    cluster.nodes[cluster.leader].components.ticks._not_before = cluster.seconds + 3
    cluster.run(client.restore(path, replace=True))

    def flood():
        if style == "blocking":
            BlockingHall(cluster).flood(1)
        else:
            asyncio.run(AsyncHall(cluster).flood(1))

    with pytest.raises(CommandError, match="not-ready"):
        flood()
    cluster.advance(4)
    flood()
