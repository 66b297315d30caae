"""A connection that is reset costs an `AsyncNode` on uvloop only that connection."""

import asyncio
import socket
import struct

import pytest
from twisted.internet.protocol import Factory, Protocol

from raft.aio.node import _LoopReactor

uvloop = pytest.importorskip("uvloop")
pytestmark = pytest.mark.integration


def test_a_write_after_a_reset_closes_the_connection():
    async def main():
        loop = asyncio.get_running_loop()
        made, received, lost = (loop.create_future() for _ in range(3))

        class Server(Protocol):
            def connectionMade(self):
                made.set_result(self.transport)

            def dataReceived(self, data):
                received.set_result(data)

            def connectionLost(self, reason):
                lost.set_result(None)

        port = _LoopReactor(loop).listenTCP(0, Factory.forProtocol(Server), interface="127.0.0.1")
        with socket.create_connection(("127.0.0.1", port.getHost().port)) as client:
            transport = await made
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            client.sendall(b"request")
        await received
        transport.write(b"answer")
        await lost
        await port.stopListening().asFuture(loop)

    uvloop.run(asyncio.wait_for(main(), 20))
