"""Helpers for the listening ports of a node."""

from __future__ import annotations

import os
from typing import Any
from weakref import WeakSet

from twisted.internet.address import UNIXAddress
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort
from twisted.python.failure import Failure

from raft.errors import BadConfiguration

_ports: WeakSet[IListeningPort] = WeakSet()


def _leave_ports_to_parent() -> None:
    """Close a forked child's copies of the ports, which would stay in use after a node's kill."""
    for port in list(_ports):
        # A port that has stopped has no socket. Unlike `stopListening`, this spares the parent's.
        if (listening := getattr(port, "socket", None)) is not None:
            listening.close()


os.register_at_fork(after_in_child=_leave_ports_to_parent)


def address_of(port: IListeningPort) -> str:
    """Return the address with which to dial `port`, or "" if it listens on all interfaces."""
    host: Any = port.getHost()
    if isinstance(host, UNIXAddress):
        return f"unix:{(host.name or b'').decode()}"
    return "" if host.host in ("0.0.0.0", "::") else f"tcp:{host.host}:{host.port}"  # noqa: S104


def bound_address(port: IListeningPort) -> str:
    """Return the address that `port` is bound to, formatted for display."""
    host: Any = port.getHost()
    if isinstance(host, UNIXAddress):
        return address_of(port)
    return f"[{host.host}]:{host.port}" if ":" in host.host else f"{host.host}:{host.port}"


def at_once(listening: Deferred[IListeningPort], key: str) -> IListeningPort:
    """Return the port from a `listen` that completed synchronously, as Twisted's endpoints do.

    Processes that are forked later do not keep the port open.

    Raises:
        BadConfiguration: listening failed or is still pending. The message names the setting `key`.
    """
    found: list[IListeningPort] = []
    failed: list[Failure] = []
    listening.addCallbacks(found.append, failed.append)
    if failed:
        # Twisted opens /dev/null when it first listens, and a jail may lack that file.
        is_jailed = not os.path.exists(os.devnull)
        remedy = f"create {os.devnull} below --chroot" if is_jailed else "choose another port"
        raise BadConfiguration(f"{key}: {failed[0].getErrorMessage()}; {remedy}")
    if not found:
        raise BadConfiguration(
            f"{key}: endpoints that start listening asynchronously are not supported"
        )
    _ports.add(found[0])
    return found[0]
