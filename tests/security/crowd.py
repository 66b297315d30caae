"""Many connections to ports of the loopback, which begin TLS and go no further."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Sequence

from raft.tap import allow_open_files
from tests.security.secured import client_hello


class Crowd(contextlib.ExitStack):
    """Holds its connections until it is closed."""

    def arrive(self, ports: Sequence[int], count: int) -> int:
        """Send `count` ClientHellos as fast as possible; return how many left. Blocks."""
        allow_open_files()
        hello, sent = client_hello(), 0
        for number in range(count):
            connection = self.enter_context(socket.socket())
            connection.settimeout(10)
            with contextlib.suppress(OSError):
                connection.connect(("127.0.0.1", ports[number % len(ports)]))
                connection.sendall(hello)
                sent += 1
        return sent
