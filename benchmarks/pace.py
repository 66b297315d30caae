"""What it costs to have slept: the same echo, one after the other and at the pace of heartbeats.

    python benchmarks/pace.py

A bare Twisted server echoes what a heartbeat has. Its CPU is read from the system, for echoes that
follow each other at once and for one every 60 ms. The second figure is the least that any Twisted
process pays for a wake-up on this machine; three idle nodes have about 55 of them a second.
"""

from __future__ import annotations

import socket
import statistics
import subprocess
import sys
import time
from pathlib import Path

HEARTBEAT_BYTES = 116
ROUNDS = 3
PACES = {"at once": (0.0, 3000), "every 60 ms": (0.06, 80)}
SERVER = """
from twisted.internet import protocol, reactor
class Echo(protocol.Protocol):
    def dataReceived(self, data):
        self.transport.write(data)
port = reactor.listenTCP(0, protocol.Factory.forProtocol(Echo), interface="127.0.0.1")
print(port.getHost().port, flush=True)
reactor.run()
"""


def cpu_seconds(pid: int) -> float:
    """Return the CPU that a process has had, to the nanosecond (Linux)."""
    tasks = Path(f"/proc/{pid}/task").iterdir()
    return sum(int((task / "schedstat").read_text().split()[0]) for task in tasks) / 1e9


def measured(connection: socket.socket, pid: int, pause: float, count: int) -> float:
    """Return the server's microseconds of CPU for an echo."""
    begun = cpu_seconds(pid)
    for _ in range(count):
        connection.sendall(bytes(HEARTBEAT_BYTES))
        connection.recv(HEARTBEAT_BYTES)
        time.sleep(pause)
    return (cpu_seconds(pid) - begun) / count * 1e6


def main() -> None:
    """Print a line for each pace."""
    command = [sys.executable, "-c", SERVER]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        port = int(server.stdout.readline())
        with socket.create_connection(("127.0.0.1", port)) as connection:
            measured(connection, server.pid, 0.0, 1000)
            for name, (pause, count) in PACES.items():
                rounds = [measured(connection, server.pid, pause, count) for _ in range(ROUNDS)]
                print(f"{name:12}{statistics.median(rounds):8.0f} us of CPU an echo")
        server.terminate()


if __name__ == "__main__":
    main()
