"""`AsyncNode`: nodes on the event loop of an asyncio program."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import multiprocessing
import os
import shutil
import signal
import threading
from concurrent.futures import ProcessPoolExecutor
from types import SimpleNamespace

import pytest
from twisted.application.internet import TimerService
from twisted.internet.defer import Deferred

from raft import LeaderService
from raft.aio import AsyncClient, AsyncNode
from raft.blocking import BlockingClient
from raft.config import read_config
from raft.errors import BadConfiguration, NodeStopped, RaftError, StateMachineFailed
from raft.machines.echo import Echo
from raft.storage.directory.data_directory import DataDirectory
from raft.testing.processes import ProcessCluster
from tests.contract.callers import until
from tests.objects.shop import AsyncShop, BlockingShop, OutOfStock, Shop

pytestmark = pytest.mark.integration


@pytest.fixture(params=["asyncio", "uvloop"])
def run(request):
    make_loop = pytest.importorskip(request.param).new_event_loop
    with asyncio.Runner(loop_factory=make_loop) as runner:
        yield lambda main: runner.run(asyncio.wait_for(main(), 90))


def files(directory, size):
    cluster = ProcessCluster(directory, size, settings={"request_timeout": 30})
    return [node.config_path for node in cluster.nodes.values()]


def open_files():
    """Count all but the descriptors in reserve, which are closed when their node is collected."""
    paths = [f"/dev/fd/{each}" for each in os.listdir("/dev/fd")]
    return sum(os.path.exists(path) and not os.path.samefile(path, os.devnull) for path in paths)


def test_three_nodes_serve_on_one_loop(run, tmp_path, caplog):
    paths, instance = files(tmp_path, 3), Shop()
    caplog.set_level(logging.INFO, "raft")

    async def main():
        async with AsyncNode(paths[0], instance) as one, AsyncNode(paths[1], Shop()) as two:
            async with AsyncNode(paths[2], Shop()) as three:
                shops = [AsyncShop(node) for node in (one, two, three)]
                news = asyncio.create_task(shops[1].next_change(await shops[0].next_change()))
                totals = await asyncio.gather(*(shop.add("a") for shop in shops * 1000))
                assert sorted(totals) == list(range(1, 3001))
                # On a busy host, the first news is that of a new cluster's defaults.
                change = await news
                if ("stock", "a") not in change.keys:
                    change = await shops[1].next_change(change)
                assert ("stock", "a") in change.keys
                cancelled = asyncio.create_task(shops[2].page())
                await asyncio.sleep(0)
                cancelled.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await cancelled
            with pytest.raises(OutOfStock):
                await shops[1].take(["b"])
            assert await shops[0].page() == dict(instance.stock) == {"a": 3000}
            assert await one.run(one.service.take_snapshot()) > 0
        with pytest.raises(NodeStopped):
            await shops[0].add("a")
        assert await one.ended() is None

    run(main)
    assert "leader" in caplog.text
    assert [each.message for each in caplog.records if each.levelno >= logging.ERROR] == []


def test_a_cancellation_reaches_a_call_before_anything_that_is_scheduled_later(run):
    """A write can be withdrawn only until the node's next turn."""

    async def main():
        events = []
        call = Deferred(lambda _: events.append("cancelled"))
        task = asyncio.create_task(AsyncNode("never read").run(call))
        await asyncio.sleep(0)
        task.cancel()
        asyncio.get_running_loop().call_soon(events.append, "turn")
        await asyncio.wait([task])
        assert (events, task.cancelled()) == (["cancelled", "turn"], True)
        # Twisted would log a failure that is left in the Deferred.
        assert call.result is None

    run(main)


def test_a_cancelled_block_leaves_nothing_and_the_data_opens_again(run, tmp_path):
    (path,) = files(tmp_path, 1)

    async def serve(total):
        async with AsyncNode(path, Shop()) as node:
            total.set_result(await AsyncShop(node).add("a"))
            await node.ended()

    async def main():
        for number in range(1, 4):
            total = asyncio.get_running_loop().create_future()
            task = asyncio.create_task(serve(total))
            assert await total == number
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task

    run(lambda: asyncio.sleep(0))
    threads, files_before = set(threading.enumerate()), open_files()
    run(main)
    assert until(lambda: set(threading.enumerate()) <= threads, 20), threading.enumerate()
    assert open_files() <= files_before


class Failing(Echo):
    def apply(self, command, context):
        raise StateMachineFailed("on purpose")


def test_failures_reach_the_program(run, tmp_path):
    (path,) = files(tmp_path, 1)

    async def main():
        with pytest.raises(BadConfiguration, match="cannot be read"):
            await AsyncNode(tmp_path / "missing.toml").__aenter__()
        with pytest.raises(NodeStopped, match="async with"):
            await AsyncNode(path).write(1)
        async with AsyncNode(path, Failing()) as node:
            with pytest.raises(RaftError, match="in use"):
                await AsyncNode(path).__aenter__()
            with pytest.raises(RaftError):
                await node.write(1)
            assert isinstance(await node.ended(), StateMachineFailed)

    run(main)


@pytest.mark.parametrize("kind", [SystemExit, KeyboardInterrupt])
def test_a_signal_handler_that_exits_during_a_command_ends_the_program(run, tmp_path, kind):
    (path,) = files(tmp_path, 1)

    def leave(*_):
        raise kind(3)

    class Signalled(Echo):
        def apply(self, command, context):
            signal.raise_signal(signal.SIGUSR1)

    async def main():
        async with AsyncNode(path, Signalled()) as node:
            with pytest.raises(RaftError):
                await node.write(1)
            await asyncio.sleep(10)

    before = signal.signal(signal.SIGUSR1, leave)
    try:
        with pytest.raises(kind, match="3"):
            run(main)
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_a_timer_of_the_leader_runs_on_the_loop(run, tmp_path):
    (path,) = files(tmp_path, 1)

    async def main():
        ticks = asyncio.Queue()

        async def tick():
            await asyncio.sleep(0.001)
            ticks.put_nowait(await node.write("tick"))

        async with AsyncNode(path, Echo()) as node:
            service = LeaderService(node.service, TimerService(0.01, tick))
            service.startService()
            assert [await ticks.get() for _ in range(3)] == ["tick"] * 3
            # The end of the loop would cancel a tick that has just begun.
            await service.stopService().asFuture(asyncio.get_running_loop())

    run(main)


def test_the_observer_of_an_instance_runs_on_the_loop_if_its_reactor_does_not_run(run, tmp_path):
    (path,), instance, heard = files(tmp_path, 1), Shop(), asyncio.Queue()

    async def observer(change):
        await asyncio.sleep(0.001)
        heard.put_nowait(change.keys)

    async def main():
        instance.observe(SimpleNamespace(running=False, callLater=None), observer)
        async with AsyncNode(path, instance) as node:
            for wrong in (node, asyncio.get_running_loop()):
                with pytest.raises(BadConfiguration, match=r"node\.service\.reactor"):
                    instance.observe(wrong, observer)
            await AsyncShop(node).add("a")
            while ("stock", "a") not in (await heard.get() or ()):
                pass

    run(main)


def test_remote_proxies_notice_that_the_cluster_has_begun_anew(run, tmp_path):
    cluster = ProcessCluster(tmp_path, 1, settings={"request_timeout": 30})
    (path,) = (node.config_path for node in cluster.nodes.values())

    async def main():
        with BlockingClient(cluster.addresses, timeout_seconds=30) as blocking:
            async with AsyncClient(cluster.addresses, timeout_seconds=30) as client:
                one, other = AsyncShop(client).changes(), BlockingShop(blocking).changes()
                for count in (1, 20):
                    async with AsyncNode(path, Shop()) as node:
                        await asyncio.gather(*(AsyncShop(node).add("a") for _ in range(count)))
                        await AsyncShop(node).add("b")
                        assert (await anext(one)).keys is None
                        assert (await asyncio.to_thread(next, other)).keys is None
                    shutil.rmtree(read_config(path).node.data_directory)
                    os.unlink(f"{path}.bootstrapped")

    run(main)


def inode_of(descriptor):
    with contextlib.suppress(OSError):
        return os.fstat(descriptor).st_ino


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_worker_keeps_neither_the_directory_nor_the_ports(run, tmp_path):
    (path,) = files(tmp_path, 1)

    async def main():
        with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
            async with AsyncNode(path) as node:
                port = node.service.client_port.fileno()
                assert await asyncio.wrap_future(pool.submit(inode_of, port)) != inode_of(port)
                with pytest.raises(BadConfiguration, match="is in use"):
                    DataDirectory.open(node.service.settings.data_directory, "node1", "")
                async with AsyncClient(read_config(path).advertise.clients) as client:
                    await client.write(["set", "k", 1], 30)
            async with AsyncNode(path) as node:
                assert await node.read(["get", "k"]) == 1

    run(main)
