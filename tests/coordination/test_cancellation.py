"""Work that is cancelled for its lock or lease never counts as finished."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

import pytest
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import LoopingCall, deferLater

from raft.coordination import recipes
from raft.errors import LeaseInDoubt, LeaseLost
from raft.testing.cluster.world import Outcome


async def honours(clock: Any) -> None:
    await deferLater(clock, 600)


async def returns(clock: Any) -> None:
    with suppress(Exception):
        await honours(clock)


async def raises_its_own(clock: Any) -> None:
    try:
        await honours(clock)
    except CancelledError:
        raise ConnectionAbortedError from None


async def cleans_up(clock: Any) -> None:
    await returns(clock)
    await deferLater(clock, 0.5)


async def goes_on(clock: Any) -> None:
    await returns(clock)
    await deferLater(clock, 5)


async def loops(clock: Any) -> None:
    loop = LoopingCall(lambda: None)
    loop.clock = clock
    await loop.start(1)


@pytest.mark.parametrize("way", ["run", "guard"])
@pytest.mark.parametrize("work", [honours, returns, raises_its_own, cleans_up, goes_on, loops])
def test_cancelled_work_fails_however_it_ends(
    cluster: Any, caplog: Any, work: Any, way: str
) -> None:
    c = cluster.coordination()
    cluster.run((lease := c.lease()).open())
    if way == "run":
        running = c.lock("report", lease=lease).run(work, c.clock)
    else:
        running = ensureDeferred(lease.guard(work(c.clock)))
    cluster.advance(0.5)
    lease.abandon()
    with pytest.raises(LeaseLost):
        cluster.run(running)
    cluster.advance(2)
    levels = [each.levelname for each in caplog.records if "has not ended" in each.message]
    assert levels == {goes_on: ["ERROR"], loops: ["WARNING"]}.get(work, [])


def test_work_that_catches_its_cancellation_fails_although_the_lease_survives(cluster: Any) -> None:
    c = cluster.coordination(3)
    running = c.lock("report").run(returns, c.clock)
    cluster.advance(0.5)
    for name in (names := list(cluster.nodes)):
        cluster.crash(name)
    cluster.advance(3)
    for name in names:
        cluster.restart(name)
    with pytest.raises(LeaseInDoubt, match="report was cancelled"):
        cluster.run(running)


def test_the_caller_s_own_cancellation_is_no_loss(cluster: Any, caplog: Any) -> None:
    c = cluster.coordination()
    running = c.lock("report").run(honours, c.clock)
    cluster.advance(0.5)
    running.cancel()
    with pytest.raises(CancelledError):
        cluster.run(running)
    after = Outcome(c.lock("report").run(Deferred))
    cluster.advance(3)
    assert (after.fired, caplog.text) == (False, "")


@pytest.mark.parametrize("ending", ["returns", "raises", "goes on"])
def test_cancelled_work_of_asyncio_fails_however_it_ends(
    monkeypatch: pytest.MonkeyPatch, caplog: Any, ending: str
) -> None:
    monkeypatch.setattr(recipes, "CLEANUP_SECONDS", 0.01 if ending == "goes on" else 60)

    async def work(alarm: asyncio.Future[None]) -> None:
        alarm.set_result(None)
        with suppress(asyncio.CancelledError):
            await asyncio.Future()
        if ending == "raises":
            raise ConnectionAbortedError
        while ending == "goes on" and not caplog.text:
            await asyncio.sleep(0)

    async def main() -> None:
        alarm: asyncio.Future[None] = asyncio.Future()
        async with asyncio.timeout(30):
            await recipes.until(alarm, work(alarm), "report", lambda: LeaseLost("lost"))

    with pytest.raises(LeaseLost):
        asyncio.run(main())
    assert ("report was cancelled but has not ended" in caplog.text) == (ending == "goes on")


def test_a_thread_that_works_on_without_its_lock_is_logged(cluster: Any, caplog: Any) -> None:
    c = cluster.blocking_coordination()
    c.lock("report").run(cluster.advance, 1)
    with c.lease() as lease:
        c.lock("report", lease=lease).run(cluster.advance, 1)
    assert not caplog.text
    with c.lease() as lease, pytest.raises(LeaseLost):
        c.lock("report", lease=lease).run(lambda: (cluster.advance(1), lease.end()))
    assert "The work under report goes on" in caplog.text
