"""A directory for UNIX sockets."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest_twisted
from twisted.internet import endpoints, protocol
from twisted.internet.defer import Deferred
from zope.interface import implementer

from raft import errors
from raft.core.configuration import Member
from raft.interfaces import IClientService, ReadTerms, Stated
from raft.numbering import OpenedSession, SessionCall
from raft.transport.arguments import (
    pack_results,
)
from raft.transport.client.dialling import dial
from raft.transport.client.protocol import ClientConnection
from raft.transport.peer.network import Identity
from raft.transport.server.listener import ClientLimits, ClientListener


@implementer(IClientService)
class Echo:
    """Answers writes with themselves, at once or when the test says so."""

    def __init__(self) -> None:
        self.batches: list[tuple[list[bytes], float]] = []
        self.sessions: list[SessionCall | None] = []
        self.reads: list[tuple[list[bytes], float, ReadTerms]] = []
        self.age_seconds = 0.0421
        self.held: list[Callable[[Any], None]] | None = None
        self.asked: list[tuple[Any, ...]] = []
        self.raises: Exception | None = None

    def write_batch(
        self,
        commands: list[bytes],
        timeout_seconds: float,
        answer: Any,
        with_index: bool = False,
        session: SessionCall | None = None,
    ) -> None:
        self.batches.append((commands, timeout_seconds))
        self.sessions.append(session)
        if self.raises is not None:
            raise self.raises
        if self.held is not None:
            self.held.append(answer)
            return
        packed = pack_results(commands)
        answer(Stated(packed, 17) if with_index else packed)

    def read_batch(
        self, queries: list[bytes], timeout_seconds: float, terms: ReadTerms, answer: Any
    ) -> None:
        self.reads.append((queries, timeout_seconds, terms))
        if terms.is_local:
            answer(Stated(pack_results(queries), 12, self.age_seconds))
            return
        answer(pack_results([queries[0], *(errors.CommandError("no", "n/a") for _ in queries[1:])]))

    def open_session(self, nonce: bytes, timeout_seconds: float) -> object:
        self.asked.append((nonce, timeout_seconds))
        return OpenedSession(bytes(8) + nonce, 3600.0, 1000, 1 << 20)

    def keep_sessions(self, sessions: list[bytes], timeout_seconds: float) -> object:
        self.asked.append(("keep", sessions, timeout_seconds))
        return [each != bytes(16) for each in sessions]

    def close_sessions(self, sessions: list[bytes], timeout_seconds: float) -> object:
        self.asked.append(("close", sessions, timeout_seconds))
        return [True for _ in sessions]

    def status(self) -> object:
        if self.raises is not None:
            raise self.raises
        return {"role": "leader", "term": 3}

    def leader(self) -> object:
        return ("a", "127.0.0.1:1")

    def set_configuration(
        self,
        members: tuple[Member, ...],
        timeout_seconds: float,
        replace: bool = False,
        expected_index: int | None = None,
        force: bool = False,
    ) -> object:
        self.asked.append((members, timeout_seconds, replace, expected_index, force))
        later: Deferred[None] = Deferred()
        from twisted.internet import reactor

        reactor.callLater(0, later.callback, None)
        return later

    def get_entry(self, index: int) -> object:
        raise errors.NotFound(f"no entry {index}")

    def transfer_leadership(self, target: str | None, timeout_seconds: float) -> object:
        self.asked.append((target, timeout_seconds))
        return "b"


class Place:
    """A listener, its service and the connections dialled to it."""

    def __init__(self, limits: ClientLimits | None) -> None:
        from twisted.internet import reactor

        self.service = Echo()
        identity = Identity("cluster", "a", "i-a")
        self.listener = ClientListener(reactor, identity, self.service, limits)
        self.dialled: list[ClientConnection] = []
        self.port: Any = None

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port.getHost().port}"

    async def dial(self, cluster_id: str = "") -> ClientConnection:
        from twisted.internet import reactor

        self.dialled.append(await dial(reactor, self.address, 5.0, cluster_id))
        return self.dialled[-1]

    async def connect(self, made: protocol.Protocol) -> Any:
        from twisted.internet import reactor

        endpoint = endpoints.TCP4ClientEndpoint(reactor, "127.0.0.1", self.port.getHost().port)
        return await endpoints.connectProtocol(endpoint, made)


@pytest_twisted.async_yield_fixture
async def place() -> AsyncIterator[Callable[..., Any]]:
    """Make listening places."""
    made: list[Place] = []

    async def make(limits: ClientLimits | None = None) -> Place:
        made.append(Place(limits))
        made[-1].port = await made[-1].listener.listen("tcp:0:interface=127.0.0.1")
        return made[-1]

    yield make
    for each in made:
        for connection in each.dialled:
            connection.close()
        await each.listener.stop()
