"""Whether a node listens where its own name leads.

A name may stand for IPv6 addresses alone, and `tcp:PORT` listens on IPv4: then nobody ever reaches
the node, and the others only hear that a connection is refused. An address tells its kind at once,
and is judged with the file (`raft.config`); a name has to be looked up.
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
    """Look up the names at which others dial the node of `config`, and warn if that is vain."""
    for key in ("peers", "clients"):
        listen, dialled = getattr(config.listen, key), getattr(config.advertise, key)
        host = parse_dial(dialled).host
        if host and ":" not in host and not isIPAddress(host) and listens_on_ipv4(listen):
            found = _Found(str(config.path), ipv4_warning(key, listen, dialled))
            reactor.nameResolver.resolveHostName(found, host)


@implementer(IResolutionReceiver)
@define(eq=False)
class _Found:
    """The addresses of one name; warns where all of them are of IPv6."""

    path: str
    warning: str
    addresses: list[IAddress] = Factory(list)

    def resolutionBegan(self, resolutionInProgress: IHostResolution) -> None:
        """Wait for the addresses."""

    def addressResolved(self, address: IAddress) -> None:
        """Keep one."""
        self.addresses.append(address)

    def resolutionComplete(self) -> None:
        """Judge them."""
        if self.addresses and all(isinstance(each, IPv6Address) for each in self.addresses):
            _log.warn("{path}: {warning}", path=self.path, warning=self.warning)
