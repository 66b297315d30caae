"""The three proxies under the generated callers: each command once, and every call ends."""

from __future__ import annotations

import asyncio
import os
import secrets
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from attrs import define
from twisted.internet import defer, reactor
from twisted.internet.task import deferLater

from raft import RaftClient
from raft.aio import AsyncClient
from raft.blocking import BlockingClient
from raft.errors import BadConfiguration, NotAppended, OutcomeUnknown
from raft.testing.processes import ProcessCluster
from tests.contract.callers import (
    IS_INTERRUPTED,
    AsyncProgram,
    BlockingProgram,
    Caller,
    Checker,
    Plan,
    interrupted_at,
    until,
)
from tests.objects.shop import AsyncShop, BlockingShop, DeferredShop, OutOfStock

pytestmark = [pytest.mark.integration, pytest.mark.deadline(120), IS_INTERRUPTED]


@pytest.fixture(scope="module")
def shops(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path_factory.mktemp("shop"), machine="tests.objects.shop:Shop")
    paths = [str(Path(__file__).parents[2]), *os.environ.get("PYTHONPATH", "").split(os.pathsep)]
    try:
        for node in cluster.nodes.values():
            node.program = ["env", f"PYTHONPATH={os.pathsep.join(paths)}", *node.program]
        cluster.start_processes()
        with BlockingClient(cluster.addresses) as client:
            client.read(["page"], 60)
        yield cluster
    finally:
        cluster.destroy()


@define
class Stock:
    """Judges the outcomes: each caller adds one piece of an item of its own."""

    checker: Checker
    answered: dict[str, int]

    def item(self) -> str:
        return self.checker.prefix + secrets.token_hex(8)

    def faults(self) -> dict[str, int]:
        shop, faults = BlockingShop(self.checker.admin), self.checker.faults
        found = {
            k: n
            for k, n in shop.page(self.checker.prefix, 99_999).items()
            if self.checker.prefix in k
        }
        faults["applied twice"] += sum(
            count > 1 for count in [*found.values(), *self.answered.values()]
        )
        faults["lost"] += len(self.answered.keys() - found.keys())
        faults["a caller never ends"] += len(self.checker.plan.callers) - self.checker.ended
        faults["nothing was answered"] += not self.answered
        return {fault: count for fault, count in faults.items() if count}


class AsyncCallers(AsyncProgram):
    stock: Stock

    async def run(self) -> dict[str, int]:
        self.stock, following = Stock(self.checker, {}), self.c.changes()
        assert (await anext(following)).keys is None
        tasks = [self.spawn(self.supervise(each)) for each in self.checker.plan.callers]
        await self.until(lambda: self.checker.have_ended, 60)
        change = await anext(following)
        assert change.keys is None or ("stock", next(iter(self.stock.answered))) in change.keys
        del tasks
        return self.stock.faults()

    async def call(self, caller: Caller) -> None:
        shop, item = self.c if caller.shares_object else self.c.using(timeout=50), self.stock.item()
        with self.checker.caller(*self.cancelled):
            if caller.form == "try":
                with suppress(OutOfStock):
                    await shop.take([item])
            self.stock.answered[item] = await shop.add(item)
            assert await shop.page(item, 1) == {item: 1}


class BlockingCallers(BlockingProgram):
    stock: Stock

    def run(self) -> dict[str, int]:
        self.stock, following = Stock(self.checker, {}), self.c.changes()
        assert next(following).keys is None
        for caller in self.checker.plan.callers:
            threading.Thread(target=self.call, args=(caller,), daemon=True).start()
        until(lambda: self.checker.have_ended, 60)
        keys = next(following).keys
        assert keys is None or ("stock", next(iter(self.stock.answered))) in keys
        return self.stock.faults()

    def call(self, caller: Caller) -> None:
        item, step = self.stock.item(), 1 + caller.step * 20 if caller.ending == "cancel" else -1
        with self.checker.caller(KeyboardInterrupt), interrupted_at(step):
            self.stock.answered[item] = self.c.add(item)
            assert self.c.page(item, 1) == {item: 1}


async def faults_of(api: str, cluster: ProcessCluster, plan: Plan) -> dict[str, int]:
    async def with_asyncio() -> dict[str, int]:
        async with AsyncClient(cluster.addresses, timeout_seconds=50) as client:
            tools = asyncio.sleep, asyncio.create_task, (asyncio.CancelledError,)
            return await AsyncCallers(AsyncShop(client), checker, *tools).run()

    with BlockingClient(cluster.addresses, timeout_seconds=50) as admin:
        checker = Checker(plan, admin)
        if api == "asyncio":
            return asyncio.run(with_asyncio())
        if api == "blocking":
            return BlockingCallers(BlockingShop(admin), checker).run()
        client = RaftClient(cluster.addresses, timeout_seconds=50)
        try:
            return await AsyncCallers(
                DeferredShop(client),
                checker,
                sleep=lambda seconds: deferLater(reactor, seconds),
                spawn=defer.ensureDeferred,
                cancelled=(defer.CancelledError, NotAppended, OutcomeUnknown),
            ).run()
        finally:
            await client.close()


@pytest.mark.parametrize(
    ("api", "count"), [("twisted", 2000), ("asyncio", 2000), ("blocking", 200)]
)
@pytest_twisted.ensureDeferred
async def test_the_contract_holds_for_a_proxy(api: str, count: int, shops: ProcessCluster) -> None:
    with BlockingClient(shops.addresses, timeout_seconds=50) as client:
        transfer = threading.Timer(0.05, lambda: _transfer(client))
        transfer.start()
        assert await faults_of(api, shops, Plan.drawn(count, count)) == {}
        transfer.join()


def _transfer(client: Any) -> None:
    with suppress(Exception):
        client.transfer_leadership()


def test_a_proxy_needs_sessions() -> None:
    with pytest.raises(BadConfiguration, match="sessions"):
        BlockingShop(BlockingClient("127.0.0.1:1", sessions=False))
