"""Selection of loopback ports that are free, and that stay free while a node is down."""

from __future__ import annotations

import random
import socket
from collections import deque
from collections.abc import Sequence
from typing import Final

from raft.errors import BadConfiguration

HOST: Final = "127.0.0.1"
FIRST_PORT: Final = 10_000
EPHEMERAL_FROM: Final = 32_768
"""The start of the range from which Linux assigns ports to outgoing connections.

A node's ports must be below it. Otherwise an outgoing connection could be assigned one of them
while the node is down, and on loopback could even connect to itself.
"""
MOST_RESERVED: Final = 100

_reservations: deque[int] = deque()
"""The descriptors of UDP sockets with the numbers of the ports that this process chose last.

Nothing listens on the port of a node that is starting or down, so a parallel test could choose it.
"""


def free_base_port(nodes: int, above: Sequence[int], rng: random.Random | None = None) -> int:
    """Return a base port from which `nodes` nodes can derive loopback ports that are all free.

    Node n listens on the port base + offset + n for each offset in `above`.

    Raises:
        BadConfiguration: none was found.
    """
    rng = rng or random.SystemRandom()
    for _ in range(200):
        base = rng.randrange(FIRST_PORT, EPHEMERAL_FROM - max(above) - nodes)
        if all(_is_free(port) and _reserve(port) for port in _needed(base, nodes, above)):
            return base
    raise BadConfiguration(
        f"no free ports were found from {FIRST_PORT} to {EPHEMERAL_FROM}; stop some of the "
        "programs that listen there"
    )


def taken_port(base: int, nodes: int, above: Sequence[int]) -> int | None:
    """Return a port that the nodes would need with this `base` and that is in use, or None."""
    return next((port for port in _needed(base, nodes, above) if not _is_free(port)), None)


def _needed(base: int, nodes: int, above: Sequence[int]) -> list[int]:
    return [base + more + n for more in above for n in range(1, nodes + 1)]


def _reserve(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as reservation:
        try:
            reservation.bind((HOST, port))
        except OSError:
            return False
        _reservations.append(reservation.detach())
    if len(_reservations) > MOST_RESERVED:
        socket.close(_reservations.popleft())
    return True


def _is_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
        return True
