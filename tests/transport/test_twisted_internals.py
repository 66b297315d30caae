"""The package works without each of the private names of Twisted that it uses."""

from __future__ import annotations

import inspect
import os
import subprocess
import sys
from typing import Any

import pytest
from twisted.internet import tcp
from twisted.protocols.tls import TLSMemoryBIOProtocol
from twisted.python import log

from raft import RaftClient
from raft.core.server import Options
from raft.runtime.twisted_internals import can_bypass_tls, drop_log_prefixes
from raft.transport.ports import address_of
from tests.security.secured import SECONDS, SecuredNodes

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


@pytest.mark.integration
def test_the_module_imports_without_poll_and_fcntl_and_installs_no_reactor() -> None:
    program = (
        "import select, sys; del select.poll; sys.modules['fcntl'] = None\n"
        "import raft.runtime.twisted_internals\n"
        "assert 'twisted.internet.reactor' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


def test_an_error_at_a_socket_is_logged_without_prefixes_too(monkeypatch, logged_errors):
    monkeypatch.setattr(log, "callWithLogger", None)
    drop_log_prefixes()
    assert log.callWithLogger("a socket", divmod, 7, 2) == (3, 1)
    log.callWithLogger("a socket", divmod, 7, 0)
    assert logged_errors.flush(ZeroDivisionError)
