"""Name resolution outside the reactor's thread pool.

`getaddrinfo` blocks for as long as the name server takes, and cannot be cancelled. In the reactor's
pool of ten threads, a few slow names would delay all other work there, and also the exit of the
process.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Any

from attrs import Factory, define, frozen
from twisted.internet.address import IPv4Address, IPv6Address
from twisted.internet.interfaces import (
    IAddress,
    IHostnameResolver,
    IHostResolution,
    IReactorPluggableNameResolver,
    IResolutionReceiver,
)
from zope.interface import directlyProvides, implementer, providedBy

from raft.runtime.address_rotation import AddressRotation
from raft.runtime.own_threads import OwnThread


@implementer(IHostResolution)
@frozen
class Resolution:
    """A name lookup that is in progress."""

    name: str

    def cancel(self) -> None:
        """Do nothing, because a lookup cannot be cancelled. Its thread exits when it returns."""


@implementer(IHostnameResolver)
@define(eq=False)
class NameResolver:
    """Resolves each name in a thread of its own. Concurrent lookups of a name share one result."""

    reactor: Any
    _asked: dict[str, list[tuple[IResolutionReceiver, int]]] = Factory(dict)

    def resolveHostName(
        self,
        resolutionReceiver: IResolutionReceiver,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Sequence[type[IAddress]] | None = None,
        transportSemantics: str = "TCP",
    ) -> IHostResolution:
        """See `IHostnameResolver`; all addresses are for TCP, of either kind."""
        resolution = Resolution(hostName)
        resolutionReceiver.resolutionBegan(resolution)
        if hostName in self._asked:
            self._asked[hostName].append((resolutionReceiver, portNumber))
            return resolution
        self._asked[hostName] = [(resolutionReceiver, portNumber)]
        try:
            OwnThread(target=self._look_up, args=(hostName,), daemon=True).start()
        except RuntimeError:
            # No more threads can be started, so fail this lookup as if the name did not exist.
            self.reactor.callFromThread(self._found, hostName, [])
        return resolution

    def _look_up(self, name: str) -> None:
        found: list[Any] = []
        try:
            found = socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError):
            # The receiver has no way to take an error, so report an empty list of addresses.
            pass
        finally:
            self.reactor.callFromThread(self._found, name, found)

    def _found(self, name: str, found: list[Any]) -> None:
        for receiver, port in self._asked.pop(name):
            for family, _, _, _, address in found:
                if family == socket.AF_INET:
                    receiver.addressResolved(IPv4Address("TCP", address[0], port))
                elif family == socket.AF_INET6:
                    receiver.addressResolved(IPv6Address("TCP", address[0], port, *address[2:]))
            receiver.resolutionComplete()


@implementer(IHostnameResolver)
class RotatingNames:
    """A reactor wrapper that rotates the IP addresses of a host name from lookup to lookup."""

    def __init__(self, reactor: Any) -> None:
        """Wrap `reactor`, to which all other attributes are delegated."""
        self._reactor = reactor
        self._rotation = AddressRotation()
        self.nameResolver = self
        # Each request reads the clock, and `__getattr__` is slow.
        self.seconds = reactor.seconds
        directlyProvides(self, providedBy(reactor))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reactor, name)

    def resolveHostName(
        self,
        resolutionReceiver: IResolutionReceiver,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Sequence[type[IAddress]] | None = None,
        transportSemantics: str = "TCP",
    ) -> IHostResolution:
        """See `IHostnameResolver`."""
        receiver = _Reordering(resolutionReceiver, hostName, self._rotation)
        resolution: IHostResolution = self._reactor.nameResolver.resolveHostName(
            receiver, hostName, portNumber, addressTypes, transportSemantics
        )
        return resolution


def with_rotating_names(reactor: Any) -> Any:
    """Return `reactor` as `RotatingNames`, if it resolves names at all."""
    return RotatingNames(reactor) if IReactorPluggableNameResolver.providedBy(reactor) else reactor


@implementer(IResolutionReceiver)
@define(eq=False)
class _Reordering:
    receiver: IResolutionReceiver
    name: str
    rotation: AddressRotation
    found: list[Any] = Factory(list)

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        self.receiver.resolutionBegan(resolutionInProgress)

    def addressResolved(self, address: IAddress) -> None:
        self.found.append(address)

    def resolutionComplete(self) -> None:
        for address in self.rotation.ordered(self.name, self.found, lambda each: each.host):
            self.receiver.addressResolved(address)
        self.receiver.resolutionComplete()
