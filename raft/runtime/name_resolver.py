"""Name resolution outside the reactor's thread pool.

`getaddrinfo` takes as long as the name server does, and nothing ends it. In the reactor's own ten
threads a few such names would hold up all other work there, and the end of the process.
"""

from __future__ import annotations

import socket
import threading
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


@implementer(IHostResolution)
@frozen
class Resolution:
    """A look-up under way."""

    name: str

    def cancel(self) -> None:
        """Do nothing: its thread ends with the answer."""


@implementer(IHostnameResolver)
@define(eq=False)
class NameResolver:
    """Looks up each name in a thread of its own; callers that ask meanwhile get the same answer."""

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
            threading.Thread(target=self._look_up, args=(hostName,), daemon=True).start()
        except RuntimeError:
            # The system gives no more threads: answer once as if there were no such name.
            self.reactor.callFromThread(self._found, hostName, [])
        return resolution

    def _look_up(self, name: str) -> None:
        found: list[Any] = []
        try:
            found = socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError):
            # The reason has no listener; that there is no address says enough.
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
    """A reactor whose look-ups give the addresses of a name in the order of `AddressRotation`."""

    def __init__(self, reactor: Any) -> None:
        """Wrap `reactor`; all other attributes are its own."""
        self._reactor = reactor
        self._rotation = AddressRotation()
        self.nameResolver = self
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
