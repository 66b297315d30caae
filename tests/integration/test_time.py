"""Wall clocks that are set, computers that sleep, and name servers that hang."""

from __future__ import annotations

import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import HostnameEndpoint
from twisted.internet.pollreactor import PollReactor
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.threads import deferToThread, deferToThreadPool

from raft.core.server import Options
from raft.errors import RaftError
from raft.runtime.monotonic_reactor import LOOK_SECONDS, monotonic_reactor
from tests.node.running import Nodes, outcome

pytestmark = pytest.mark.integration

MARGIN_SECONDS = 0.3
"""How much later than due a call may come on a busy machine."""


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    made = Nodes(tmp_path)
    yield made
    pytest_twisted.blockon(Deferred.fromCoroutine(made.stop()))


@pytest.mark.parametrize("step_seconds", [-3600.0, 3600.0])
def test_calls_come_when_they_are_due_though_the_wall_clock_is_set(step_seconds: float) -> None:
    """sc-P5: those under way, those of this turn, and those that are made later."""
    own: Any = PollReactor()  # type: ignore[no-untyped-call]
    wall, came = [0.0], dict[str, float]()
    own.seconds = lambda: time.time() + wall[0]
    reactor = monotonic_reactor(own)

    def note(name: str) -> None:
        came[name] = time.monotonic() - began

    def set_wall() -> None:
        reactor.callLater(0, note, "this turn")
        wall[0] = step_seconds
        reactor.callLater(0.5, note, "later")

    # As the cleanup of a test framework does it, on the wrapped reactor.
    reactor.callLater(0.6, note, "cancelled by others")
    own.getDelayedCalls()[0].cancel()
    reactor.callLater(0.6, note, "under way")
    reactor.callLater(0.6, note, "cancelled").cancel()
    reactor.callLater(0, set_wall)
    reactor.callLater(1.2, own.stop)
    began = time.monotonic()
    own.run(installSignalHandlers=False)
    due = {"this turn": 0.0, "later": 0.5, "under way": 0.6}
    assert came.keys() == due.keys()
    for name, seconds in due.items():
        assert seconds - 0.01 <= came[name] <= seconds + LOOK_SECONDS + MARGIN_SECONDS, name
    assert not reactor.waiting


@pytest_twisted.ensureDeferred
async def test_no_lease_outlives_a_suspension(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """R9: `time.monotonic` stands still while the computer sleeps, and the others go on."""
    real, asleep = time.monotonic, [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: real() - asleep[0])
    nodes.clock = time.monotonic
    options = Options(heartbeat_seconds=0.05, election_timeout_seconds=0.3, clock_drift_bound=1.1)
    await nodes.found(options=options)
    leader = await nodes.leader()
    await leader.write(["set", "k", "old"])
    assert await leader.read(["get", "k"], consistency="lease") == "old"
    nodes.isolate(leader.id)
    time.sleep(1.0)
    asleep[0] += 1.0
    told = await outcome(leader.read(["get", "k"], 0.2, consistency="lease"))
    assert isinstance(told, RaftError)


class Lookups:
    """A name server that answers when it is told to."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.answers = threading.Event()

    def __call__(self, host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        self.asked.append(host)
        self.answers.wait(20.0)
        if host == "nobody.example":
            raise socket.gaierror(-3, "try again")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", port))]


@pytest_twisted.ensureDeferred
async def test_a_name_server_that_hangs_holds_up_no_other_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """One look-up of a name at a time; files are written and an application works meanwhile."""
    from twisted.internet import reactor as global_reactor

    reactor: Any = monotonic_reactor(global_reactor)
    lookups = Lookups()
    monkeypatch.setattr(socket, "getaddrinfo", lookups)
    port = reactor.listenTCP(0, Factory.forProtocol(Protocol), interface="127.0.0.1")
    names = ["one.example", "two.example", "nobody.example"] * 5
    dialled = [
        HostnameEndpoint(reactor, name, port.getHost().port).connect(Factory.forProtocol(Protocol))
        for name in names
    ]
    threads = [deferToThreadPool(reactor, reactor.getThreadPool(), int), deferToThread(int)]
    assert await gatherResults(threads) == [0, 0]
    assert sorted(lookups.asked) == sorted(set(names))
    lookups.answers.set()
    told = [await outcome(each) for each in dialled]
    for name, protocol in zip(names, told, strict=True):
        assert isinstance(protocol, Protocol) is (name != "nobody.example")
        if isinstance(protocol, Protocol):
            protocol.transport.loseConnection()  # type: ignore[union-attr]
    await port.stopListening()


HANGS = """
import socket, time
socket.getaddrinfo = lambda *_, **__: time.sleep(60)
from twisted.internet.task import react
from raft import RaftClient, RaftError

async def main(reactor):
    client = RaftClient("node.example:7001", allow_plaintext=True, timeout_seconds=0.3)
    try:
        await client.write("x")
    except RaftError as error:
        print(type(error).__name__)
    await client.close()

react(main)
"""


@pytest_twisted.ensureDeferred
async def test_a_name_server_that_hangs_holds_up_no_end_of_a_process() -> None:
    ended: Any = await deferToThread(
        subprocess.run, [sys.executable, "-c", HANGS], capture_output=True, timeout=30
    )
    assert (ended.stdout, ended.returncode) == (b"Timeout\n", 0)
