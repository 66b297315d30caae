"""Limits on unauthenticated connections: the accept rate, and which one to close [SECURITY 12]."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from twisted.internet import tcp

from raft.runtime.twisted_internals import limit_accepts
from raft.transport.connection import BoxConnection

Connection = TypeVar("Connection", bound=BoxConnection)

ACCEPTS: Final = 8
"""The most connections that a port accepts in one turn of the reactor."""


def pace_accepts(port: Any) -> None:
    """Limit a port's accepts per turn. By default Twisted accepts 100, and more under load."""
    if isinstance(port, tcp.Port):
        limit_accepts(port, ACCEPTS)


def surplus_unauthenticated(hosts: Mapping[Connection, str], most: int) -> Connection | None:
    """Return an unauthenticated connection to close, or None if there are fewer than `most`.

    `hosts` maps connections to their remote hosts, oldest first. The choice is the oldest
    unauthenticated connection of the host that has the most.
    """
    unauthenticated = [
        each for each in hosts if each.is_open and not (each.has_handshake or each.is_proven)
    ]
    if len(unauthenticated) < most:
        return None
    ((busiest, _),) = Counter(map(hosts.__getitem__, unauthenticated)).most_common(1)
    return next(each for each in unauthenticated if hosts[each] == busiest)
