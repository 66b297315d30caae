"""Opening the sockets of a `BlockingClient`, with TLS if it has credentials."""

from __future__ import annotations

import os
import socket
from functools import partial
from typing import TYPE_CHECKING, Any

from raft.blocking.attempts import Steps
from raft.blocking.interrupts import pass_on
from raft.blocking.lookups import Lookups
from raft.errors import BadConfiguration, PeerRefused, RaftError
from raft.runtime.address_rotation import AddressRotation
from raft.runtime.arguments import refuse_plain
from raft.transport.client.failures import cannot_connect, plain_address
from raft.transport.endpoints import parse_dial, require_private

if TYPE_CHECKING:
    from raft.security.credentials import Credentials


class Sockets:
    """Opens the connections of one client."""

    def __init__(self, tls: Credentials | None, allow_plaintext: bool, has_token: bool) -> None:
        """Load the files in `tls`; raise `BadConfiguration` if they are invalid."""
        refuse_plain("tls", tls, "raft.Credentials(FILE)")
        self._allow_plaintext = allow_plaintext
        self._rotation = AddressRotation()
        self.lookups = Lookups()
        self._tls = None
        if tls is not None:
            # Imported here so that clients without TLS start faster.
            from raft.blocking.tls import SocketTls

            self._tls = SocketTls(tls, falls_back=allow_plaintext and not has_token)

    def check(self, address: str) -> None:
        """Raise `BadConfiguration` if `address` is invalid or this client must not dial it."""
        require_private(address, self._allow_plaintext or self._tls is not None)
        if parse_dial(address).kind not in ("tcp", "tcp6", "unix", "tls", "ssl"):
            raise BadConfiguration(
                f"{address!r} is not a usable address; write host:port or unix:PATH"
            )

    def connect(self, address: str) -> Steps[socket.socket]:
        """Return a non-blocking socket to the node at `address`.

        Raises:
            NotAppended: the node cannot be reached.
            PeerRefused: one side does not accept the other's certificate.
            BadConfiguration: see `check`.
        """
        self.check(address)
        parsed = parse_dial(address)
        try:
            if parsed.kind == "unix":
                return (yield from _connected(socket.AF_UNIX, socket.SOCK_STREAM, parsed.path))
            if parsed.is_encrypted:
                from raft.blocking.tls import described, with_tls

                context, host, port = described(parsed.text)
                return (yield from with_tls(context, (yield from self._tcp(host, port)), host))
            dial = partial(self._tcp, parsed.host, parsed.port)
            return (yield from dial() if self._tls is None else self._tls.wrap(dial, address))
        except (OSError, UnicodeError) as error:
            pass_on(error)
            raise unreachable(address, error) from error

    def _tcp(self, host: str, port: int) -> Steps[socket.socket]:
        found = yield from self.lookups.addresses(host, port)
        failure = OSError("the name has no address")
        for family, kind, _, _, address in self._rotation.ordered(host, found, _ip_of):
            try:
                made = yield from _connected(family, kind, address)
            except OSError as error:
                pass_on(error)
                failure = error
            else:
                made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                return made
        raise failure


def unreachable(address: str, error: Exception) -> RaftError:
    """Return the error for a connection that failed before a request was sent."""
    address = plain_address(address)
    if said := getattr(error, "verify_message", ""):
        return PeerRefused(f"the certificate of {address} is not accepted: {said}")
    if alert := str(getattr(error, "reason", "")).partition("ALERT_")[2]:
        words = alert.lower().replace("_", " ")
        return PeerRefused(f"{address} does not accept this client's certificate: {words}")
    return cannot_connect(address, error)


def _ip_of(found: Any) -> str:
    return str(found[4][0])


def _connected(family: int, kind: int, address: Any) -> Steps[socket.socket]:
    made = socket.socket(family, kind)
    try:
        made.setblocking(False)
        try:
            made.connect(address)
        except BlockingIOError as blocked:
            if family == getattr(socket, "AF_UNIX", None):
                raise ConnectionError("it accepts no more connections") from blocked
            yield made, True
            if number := made.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                raise OSError(number, os.strerror(number)) from None
    except BaseException:
        made.close()
        raise
    return made
