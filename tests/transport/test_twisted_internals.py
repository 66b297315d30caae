"""The package works without each of the private names of Twisted that it uses."""

from __future__ import annotations

import inspect
import os
import select
import subprocess
import sys
import threading
from typing import Any

import pytest
from twisted.internet import tcp
from twisted.internet.base import ReactorBase
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python import log, threadable

from raft import RaftClient
from raft.clock import elapsed_seconds
from raft.core.server import Options
from raft.transport.ports import address_of
from raft.transport.twisted_internals import can_bypass_tls, drop_log_prefixes, new_reactor
from tests.security.secured import SECONDS, SecuredNodes

FUNCTIONS = ("epoll", "kqueue", "poll", "select")

QUICK = Options(heartbeat_seconds=0.01, election_timeout_seconds=0.05)
OWNERS = {
    **dict.fromkeys(("dataBuffer", "_tempDataLen", "socket", "TLS", "_aborting"), tcp.Connection),
    **dict.fromkeys(("_flushReceiveBIO", "_tlsShutdownFinished"), TLSMemoryBIOProtocol),
    "numberAccepts": tcp.Port,
}


class Renamed:
    """An attribute that Twisted still has, and that the package no longer finds."""

    def __init__(self, owner: type, name: str) -> None:
        self.name = name
        self.default = inspect.getattr_static(owner, name, self)

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        if instance is None:
            return self
        found = vars(instance).get(self.name, self.default)
        if found is self or sys._getframe(1).f_globals["__name__"].startswith("raft."):
            raise AttributeError(self.name)
        return found.__get__(instance) if inspect.isfunction(found) else found

    def __set__(self, instance: Any, value: object) -> None:
        if not sys._getframe(1).f_globals["__name__"].startswith("raft."):
            vars(instance)[self.name] = value

    def __delete__(self, instance: Any) -> None:
        del vars(instance)[self.name]


def rename(monkeypatch: pytest.MonkeyPatch, owner: type, name: str) -> None:
    monkeypatch.setattr(owner, name, Renamed(owner, name), raising=False)


@pytest.mark.integration
@pytest.mark.deadline(60)
@pytest.mark.parametrize("name", [None, *OWNERS])
async def test_a_node_serves_with_and_without_tls_if_a_name_is_missing(
    name, monkeypatch, tmp_path
) -> None:
    if name is not None:
        rename(monkeypatch, OWNERS[name], name)
    nodes = SecuredNodes(tmp_path)
    try:
        node = await nodes.alone(allow_plaintext=True, options=QUICK)
        plain = RaftClient([address_of(node.client_port)], timeout_seconds=SECONDS)
        for client in (nodes.client("writer/x"), plain):
            for size in (1, 1 << 20):
                await client.write(["set", "k", value := os.urandom(size)])
                assert await client.read(["get", "k"]) == value
            await client.close()
        connection = await nodes.dial(node, "reader/x")
        # With None this also reports a new Twisted that has lost the fast path.
        assert can_bypass_tls(connection.transport) == (
            name in (None, "_aborting", "numberAccepts")
        )
        os.write(connection.transport.fileno(), b"\x17\3\3\0\x20" + bytes(32))
        assert "TLS failed" in await connection.lost
    finally:
        await nodes.stop()


@pytest.mark.parametrize("is_renamed", [False, True])
@pytest.mark.parametrize("best", [each for each in FUNCTIONS if hasattr(select, each)])
def test_a_new_reactor_is_the_best_available_and_leaves_the_io_thread_alone(
    best: str, is_renamed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_renamed:
        rename(monkeypatch, ReactorBase, "_registerAsIOThread")
    for function in FUNCTIONS[: FUNCTIONS.index(best)]:
        monkeypatch.delattr(select, function, raising=False)
    reactor, io_thread, seen = new_reactor(), threadable.ioThread, []
    thread = threading.Thread(target=reactor.run, args=(False,), daemon=True)
    thread.start()
    reactor.callFromThread(lambda: seen.append(threadable.ioThread))
    reactor.callFromThread(reactor.stop)
    thread.join(10)
    reactor.waker.connectionLost(None)
    assert seen == [io_thread]
    assert type(reactor).__name__.lower() == f"{best}reactor"
    assert reactor.seconds is elapsed_seconds


@pytest.mark.integration
def test_the_module_imports_without_poll_and_fcntl_and_installs_no_reactor() -> None:
    program = (
        "import select, sys; del select.poll; sys.modules['fcntl'] = None\n"
        "import raft.transport.twisted_internals\n"
        "assert 'twisted.internet.reactor' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_an_error_at_a_socket_is_logged_without_prefixes_too(monkeypatch, logged_errors):
    monkeypatch.setattr(log, "callWithLogger", None)
    drop_log_prefixes()
    assert log.callWithLogger("a socket", divmod, 7, 2) == (3, 1)
    log.callWithLogger("a socket", divmod, 7, 0)
    assert logged_errors.flush(ZeroDivisionError)
