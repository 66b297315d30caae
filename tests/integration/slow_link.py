"""Two hosts that are joined by a link of 1 Mbit/s with a round trip of 200 ms.

The process that makes a `SlowLink` is the host `NEAR`, and must have a network namespace of its
own. `tc` shapes a TUN device on each host. Not every kernel has `netem`, so threads of that process
carry the packets between the devices, and delay them.

Run as a program, this module is a TCP proxy: `slow_link.py HOST PORT TARGET_HOST TARGET_PORT`.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from contextlib import suppress
from queue import SimpleQueue

NEAR, FAR = "10.0.0.1", "10.0.0.2"
OWN_NETWORK = ["unshare", "--user", "--map-root-user", "--net"]
PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
DELAY_SECONDS = 0.1

_TUNSETIFF, _TUN_WITHOUT_HEADER = 0x400454CA, 0x1001


class SlowLink:
    """The link and the host `FAR`, which end with this process."""

    def __init__(self, rate: str = "1mbit") -> None:
        self._holder = subprocess.Popen(
            ["unshare", "--net", "sh", "-c", "echo; exec cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self._holder.stdout.readline()
        self.carried_bytes = 0
        near, far = _device("near"), _device("far")
        self._run(NEAR, f"ip link set far netns {self._holder.pid}")
        for host, name in ((NEAR, "near"), (FAR, "far")):
            self._run(
                host,
                f"ip address add {host}/24 dev {name}; ip link set {name} up; ip link set lo up\n"
                f"tc qdisc add dev {name} root tbf rate {rate} burst 4kb latency 400ms",
            )
        for source, sink in ((near, far), (far, near)):
            packets = SimpleQueue()
            _in_background(self._take, source, packets)
            _in_background(_deliver, packets, sink)

    def on(self, host: str) -> list[str]:
        """Return the words that run a command on `host`."""
        return [] if host == NEAR else ["nsenter", f"--target={self._holder.pid}", "--net"]

    def _run(self, host: str, script: str) -> None:
        subprocess.run([*self.on(host), "sh", "-ec", script], check=True, env={"PATH": PATH})

    def _take(self, device: int, packets: SimpleQueue) -> None:
        with suppress(OSError):
            while packet := os.read(device, 1 << 16):
                self.carried_bytes += len(packet)
                packets.put((time.monotonic() + DELAY_SECONDS, packet))


def _deliver(packets: SimpleQueue, device: int) -> None:
    with suppress(OSError):
        while True:
            due, packet = packets.get()
            time.sleep(max(0.0, due - time.monotonic()))
            os.write(device, packet)


def _device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TUN_WITHOUT_HEADER))
    return device


def _in_background(function, *arguments) -> None:
    threading.Thread(target=function, args=arguments, daemon=True).start()


def _proxy(host: str, port: str, target_host: str, target_port: str) -> None:
    """Pass connections on. As those of any proxy, its kernel buffers hide the speed of the link."""
    server = socket.create_server((host, int(port)))
    while True:
        _in_background(_pass_on, server.accept()[0], (target_host, int(target_port)))


def _pass_on(accepted: socket.socket, target: tuple[str, int]) -> None:
    with accepted, suppress(OSError), socket.create_connection(target) as dialled:
        _in_background(_copy, dialled, accepted)
        _copy(accepted, dialled)


def _copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while chunk := source.recv(1 << 16):
            sink.sendall(chunk)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    _proxy(*sys.argv[1:])
