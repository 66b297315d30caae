"""One holder, no leak, and every call ends: for Twisted, asyncio and threads alike."""

from __future__ import annotations

import pytest
import pytest_twisted
from attrs import evolve
from twisted.internet.task import deferLater

from raft.coordination import blocks, locks
from tests.contract import callers
from tests.contract.callers import IS_INTERRUPTED, Caller, Plan, faults_of
from tests.tiers import ci_and_deep

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120), IS_INTERRUPTED]

APIS = pytest.mark.parametrize("api", ["twisted", "asyncio", "blocking"])
PLAIN = Caller("block", "mutex", True, "return", 0, 0.0, 1)


@APIS
@pytest.mark.parametrize("seed", ci_and_deep(range(1, 6), 2))
@pytest_twisted.ensureDeferred
async def test_the_contract_holds_whatever_callers_do(api: str, address: str, seed: int) -> None:
    from twisted.internet import reactor

    assert await faults_of(api, address, Plan.drawn(seed)) == {}
    # A caller that was closed can leave its last short sleep behind.
    await deferLater(reactor, 0.05)


@pytest.mark.slow
@APIS
@pytest.mark.parametrize("loses_after", ci_and_deep([50, None], 1))
@pytest_twisted.ensureDeferred
async def test_thousands_share_one_object(api: str, address: str, loses_after: int | None) -> None:
    crowd = [evolve(PLAIN, lock="pool", waits=0)] * (1100 if api == "blocking" else 4100)
    assert await faults_of(api, address, Plan(crowd, loses_after)) == {}


@pytest_twisted.ensureDeferred
async def test_a_block_that_ends_another_block_s_hold_is_found(address: str, monkeypatch) -> None:
    def newest(users, _):
        return list(users._open)[-1].hold

    async def as_early(self, _, lock):
        async with lock as hold:
            await hold.release()
            await self.until(lambda: self.checker.entries, 30)

    monkeypatch.setattr(blocks.LockUsers, "left", newest)
    monkeypatch.setattr(callers.AsyncProgram, "as_early", as_early)
    plan = Plan([evolve(PLAIN, form="early"), evolve(PLAIN, waits=100, delay=0.001)], None)
    assert "another caller released the hold of a block" in await faults_of(
        "twisted", address, plan
    )


@pytest_twisted.ensureDeferred
async def test_a_leak_and_a_hang_are_found(address: str, monkeypatch) -> None:
    async def keep(*_):
        pass

    monkeypatch.setattr(locks, "_leave", keep)
    monkeypatch.setattr(callers.AsyncProgram, "until", lambda self, *_: self.sleep(0.5))
    assert "something stays held" in await faults_of("twisted", address, Plan([PLAIN], None))
    assert "a caller never ends" in await faults_of("twisted", address, Plan([PLAIN] * 2, None))
