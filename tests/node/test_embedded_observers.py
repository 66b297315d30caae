"""`observe_commands` and `when_ready` on real nodes, with the real clock."""

from __future__ import annotations

import asyncio
import shutil
import socket
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, gatherResults, succeed
from twisted.names import client, dns, server

import raft
from raft.aio import AsyncNode
from raft.cli.main import main
from raft.core.server import Options
from raft.errors import NodeStopped, RaftError
from raft.machines.kv import KeyValueStore
from raft.node import registry
from raft.node.service import RaftService
from raft.testing.ports import free_base_port
from raft.testing.processes import PORTS_ABOVE
from tests.node.running import Nodes, outcome, until
from tests.node.test_observe_commands import Lines, Mirror

pytestmark = [pytest.mark.integration, pytest.mark.deadline(90)]


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_slow_observer_hears_everything_and_costs_no_leadership(nodes: Nodes) -> None:
    await nodes.found()
    leader, heard = await nodes.leader(), list[int]()
    term = leader.context.server.current_term

    def applied(index: int, command: Any, result: Any) -> None:
        time.sleep(0.002)
        heard.append(command[2])

    leader.observe_commands(applied, lambda *_: None)
    await leader.when_ready()
    await leader.write_many([["set", "k", n] for n in range(4000)], 60.0)
    await until(lambda: len(heard) == 4000, 60.0)
    assert heard == list(range(4000))
    assert {node.context.server.current_term for node in nodes.all.values()} == {term}


@pytest_twisted.ensureDeferred
async def test_the_backlog_of_a_slow_observer_counts_as_unapplied(nodes: Nodes) -> None:
    (node,) = await nodes.found("a")
    ahead: list[int] = []

    def applied(index: int, command: Any, result: Any) -> None:
        time.sleep(0.006)
        ahead.append(node.replica.last_applied - index)

    node.observe_commands(applied, lambda *_: None)
    await node.when_ready()
    await node.write_many([["set", "k", n] for n in range(100)], 60.0)
    assert max(ahead) < 40


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_a_leader_whose_observer_has_become_slow_gives_way(nodes: Nodes) -> None:
    await nodes.found()
    slow = nodes.others(leader := await nodes.leader())[0]
    slow.observe_commands(lambda _, command, __: time.sleep(command[2]), lambda *_: None)
    await slow.when_ready()
    slow.components.frontend.reporter.entry_count = 1024
    await gatherResults([leader.write(["set", "k", 0.02], 8.0) for _ in range(500)])
    await until(lambda: leader.components.self_check.reports.has_backlog(slow.id))
    await leader.transfer_leadership(slow.id, 8.0)
    await until(lambda: slow.leader() not in (None, slow.id))
    assert slow.basics.command_observers.unreported


@pytest_twisted.ensureDeferred
async def test_a_slow_observer_is_named_in_the_log(nodes: Nodes, logged_texts: list[str]) -> None:
    (node,) = await nodes.found("a", options=Options(0.02, 0.1))

    def send_mail(*_: object) -> None:
        time.sleep(0.06)

    node.observe_commands(send_mail, lambda *_: None)
    await node.when_ready()
    await node.write(["set", "k", 1])
    await until(lambda: any("send_mail took" in text for text in logged_texts))


class Resolver:
    """Answers each name with the address that the node's own state has for it."""

    def __init__(self, node: RaftService) -> None:
        self.address = ""
        node.observe_commands(self.applied, self.reset)

    def applied(self, index: int, command: Any, result: Any) -> None:
        self.address = command[2]

    def reset(self, index: int, query: Callable[[object], Any]) -> None:
        self.address = query(["get", "www"])

    def query(self, query: dns.Query, timeout: object = None) -> Deferred[Any]:
        answer = dns.RRHeader(query.name.name, payload=dns.Record_A(self.address))
        return succeed(([answer], [], []))


async def first_answer(node: RaftService) -> str:
    """Open a DNS port once `node` is ready, and return what the first question gets."""
    from twisted.internet import reactor

    resolver = Resolver(node)
    await node.when_ready()
    at_once = resolver.address
    protocol = dns.DNSDatagramProtocol(server.DNSServerFactory(clients=[resolver]))
    port = reactor.listenUDP(0, protocol, interface="127.0.0.1")
    try:
        asking = client.Resolver(servers=[("127.0.0.1", port.getHost().port)])
        (answer,), _, _ = await asking.lookupAddress("www")
    finally:
        await port.stopListening()
    assert answer.payload.dottedQuad() == at_once
    return str(at_once)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["restarted", "new", "wiped"])
@pytest_twisted.ensureDeferred
async def test_a_dns_server_that_waits_gives_no_old_answer(nodes: Nodes, how: str) -> None:
    await nodes.found()
    leader = await nodes.leader()
    await leader.write(["set", "www", "10.0.0.1"])
    await nodes.digests()
    old = nodes.others(leader)[0]
    fixed = nodes.fixed(old)
    await nodes.all.pop(old.id).stopService()
    await leader.write_many([["set", "www", f"10.0.1.{n % 200}"] for n in range(20_000)], 60.0)
    await leader.write(["set", "www", "10.0.0.2"])
    if how == "wiped":
        shutil.rmtree(old.settings.data_directory)
    node = nodes.start("d") if how == "new" else nodes.start(old.id, **fixed)
    answer = Deferred.fromCoroutine(first_answer(node))
    if how != "restarted":
        began = time.monotonic()
        await until(lambda: time.monotonic() > began + 1)
        assert not answer.called
        await leader.remove(old.id, 30.0)
        await leader.add(nodes.member(node), 30.0)
    assert await answer == "10.0.0.2"


@pytest_twisted.ensureDeferred
async def test_a_recovered_node_resets_and_reports_no_old_command(nodes: Nodes) -> None:
    await nodes.found()
    leader = await nodes.leader()
    await leader.write(["set", "www", "10.0.0.1"])
    await nodes.stop()
    nodes.all.clear()
    with pytest.raises(SystemExit) as ended:
        main(["recover", leader.settings.data_directory, "--yes"])
    assert not ended.value.code
    node, heard = nodes.start(leader.id), list[Any]()
    node.observe_commands(
        lambda _, command, __: heard.append(command),
        lambda _, query: heard.append(query(["get", "www"])),
    )
    await node.when_ready()
    await node.write(["set", "www", "10.0.0.2"])
    await until(lambda: ["set", "www", "10.0.0.2"] in heard)
    assert heard == ["10.0.0.1", ["set", "www", "10.0.0.2"]]


# Twisted 24.11 leaves the socket to the garbage collector if it cannot bind it.
@pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")
@pytest_twisted.ensureDeferred
async def test_when_ready_fails_if_the_node_never_runs(nodes: Nodes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        endpoint = f"tcp:{taken.getsockname()[1]}:interface=127.0.0.1"
        node = RaftService(nodes.settings("a", peer_endpoint=endpoint), KeyValueStore())
        ready = node.when_ready()
        with pytest.raises(RaftError):
            node.startService()
    assert isinstance(error := await outcome(ready), NodeStopped)
    assert "could not start" in str(error)
    unstarted = RaftService(nodes.settings("b"), KeyValueStore())
    ready = unstarted.when_ready()
    await unstarted.stopService()
    assert isinstance(await outcome(ready), NodeStopped)


@pytest_twisted.ensureDeferred
async def test_both_work_in_the_test_cluster() -> None:
    names = await raft.test_cluster(Lines)
    try:
        mirrors = [Mirror(registry.nodes[name]) for name in names]
        for name in names:
            await registry.nodes[name].when_ready()
        await registry.nodes[names[0]].write_once("a")
        await until(lambda: all(each.heard == ["a"] for each in mirrors))
    finally:
        for name in names:
            await raft.stop_node(name)


def test_both_work_on_an_asyncio_node(tmp_path: Path) -> None:
    base = str(free_base_port(1, PORTS_ABOVE))
    with pytest.raises(SystemExit):
        main(["init", str(tmp_path), "--nodes", "1", "--base-port", base])

    async def run() -> object:
        heard: asyncio.Queue[object] = asyncio.Queue()
        async with AsyncNode(next(tmp_path.glob("*.toml")), Lines()) as node:
            Mirror(node.service, heard.put_nowait)
            await node.run(node.service.when_ready())
            await node.write("a")
            return await asyncio.wait_for(heard.get(), 10)

    assert asyncio.run(run()) == "a"
