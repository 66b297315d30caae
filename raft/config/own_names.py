"""Startup check that a node's advertised host names resolve to addresses on which it listens.

A name may resolve only to IPv6 addresses, while `tcp:PORT` listens only on IPv4. The node is then
unreachable, and its peers see nothing but refused connections. Literal addresses are checked when
the file is parsed (`raft.config.checks`), but a name needs a DNS lookup.
"""

from __future__ import annotations

from typing import Any

from attrs import Factory, define
from twisted.internet.abstract import isIPAddress
from twisted.internet.address import IPv6Address
from twisted.internet.interfaces import IAddress, IHostResolution, IResolutionReceiver
from twisted.logger import Logger
from zope.interface import implementer

from raft.config.checks import ipv4_warning, listens_on_ipv4
from raft.config.node_config import NodeConfig
from raft.transport.endpoints import parse_dial

_log = Logger()


def check_own_names(config: NodeConfig, reactor: Any) -> None:
    """Resolve the node's advertised names, and warn of an IPv6-only name on an IPv4 endpoint."""
    for key in ("peers", "clients"):
        listen, dialled = getattr(config.listen, key), getattr(config.advertise, key)
        host = parse_dial(dialled).host
        if host and ":" not in host and not isIPAddress(host) and listens_on_ipv4(listen):
            found = _Found(str(config.path), ipv4_warning(key, listen, dialled))
            reactor.nameResolver.resolveHostName(found, host)


@implementer(IResolutionReceiver)
@define(eq=False)
class _Found:
    """Collects the addresses of one host name, and warns if all of them are IPv6."""

    path: str
    warning: str
    addresses: list[IAddress] = Factory(list)

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Wait for the addresses."""

    def addressResolved(self, address: IAddress) -> None:
        """Record one resolved address."""
        self.addresses.append(address)

    def resolutionComplete(self) -> None:
        """Log the warning if the name has only IPv6 addresses."""
        if self.addresses and all(isinstance(each, IPv6Address) for each in self.addresses):
            _log.warn("{path}: {warning}", path=self.path, warning=self.warning)
