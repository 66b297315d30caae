"""TLS by the standard library, with the checks that `RaftClient` makes."""

from __future__ import annotations

import base64
import contextlib
import re
import socket
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

from raft.errors import BadConfiguration, NotAppended, PeerRefused
from raft.security.credentials import Credentials
from raft.security.names import Principal, node_objection, principal_in
from raft.security.private_files import change_marks, read_guarded
from raft.transport.endpoints import parse_dial, words_of


class SocketTls:
    """Accepts only nodes of one cluster: that of the own certificate, or the first one found."""

    def __init__(self, credentials: Credentials, falls_back: bool) -> None:
        """Read the files; raise `BadConfiguration` if they are wrong.

        If it `falls_back`, a node that speaks no TLS yet is dialled again in plaintext.
        """
        self._falls_back = falls_back
        self._files = credentials.certificate, credentials.key_file, credentials.authorities_file
        self._cluster = ""
        self._by_host = False
        self._read()

    def _read(self) -> None:
        marks = change_marks(*self._files)
        certificate, key, authorities = self._files
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # The name of a node is a URI, and `wrap` checks it.
        context.check_hostname = self._by_host
        try:
            context.load_verify_locations(cadata=b"".join(_certificates(authorities)))
        except OSError as error:
            raise BadConfiguration(
                f"{authorities}: a certificate is damaged; copy it again"
            ) from error
        if certificate:
            own = own_name(certificate)
            read_guarded(key, secret=True)
            try:
                context.load_cert_chain(certificate, key, password="")
            except OSError as error:
                raise BadConfiguration(
                    f"{key}: holds no key of {certificate}; give that key, without a passphrase"
                ) from error
            self._cluster = own.cluster if own else self._cluster
        self._context, self._marks = context, marks

    def wrap(self, dial: Callable[[], socket.socket], address: str) -> socket.socket:
        """Shake hands, and check the node's name before anything is sent."""
        if change_marks(*self._files) != self._marks:
            # In the middle of a renewal the old pair still serves.
            with contextlib.suppress(BadConfiguration, OSError):
                self._read()
        plain = dial()
        try:
            secured = self._context.wrap_socket(plain, server_hostname=parse_dial(address).host)
        except (ssl.SSLEOFError, ConnectionError) as error:
            if self._falls_back:
                return dial()
            raise NotAppended(
                f"{address} hung up during the handshake: does that port speak TLS?"
            ) from error
        shown: Any = secured.getpeercert()
        found = principal_in(uri for kind, uri in shown.get("subjectAltName", ()) if kind == "URI")
        if found is None and not self._cluster:
            # An authority that writes no such names vouches for the host; OpenSSL checks that.
            if self._by_host:
                return secured
            secured.close()
            self._by_host = self._context.check_hostname = True
            return self.wrap(dial, address)
        objection = node_objection(found, self._cluster)
        if objection or found is None:
            secured.close()
            raise PeerRefused(f"{address}: {objection}")
        self._cluster = found.cluster
        return secured


def _certificates(path: str) -> list[bytes]:
    blocks = re.findall(rb"-BEGIN CERTIFICATE-+([^-]+)-", read_guarded(path, secret=False))
    with contextlib.suppress(ValueError):
        if blocks:
            return [base64.b64decode(block) for block in blocks]
    raise BadConfiguration(f"{path}: holds no certificate in PEM form; check the path")


def own_name(path: str) -> Principal | None:
    """Return the name in this client's own certificate. Those of others are OpenSSL's to read.

    `ssl` does not show it, and importing a parser would make a command half as long again. In DER a
    URI follows the byte 0x86 and its length.
    """
    content = _certificates(path)[0]
    heads = re.finditer(rb"\x86\x81?(.)(?=raft://)", content, re.DOTALL)
    return principal_in(content[at.end() : at.end() + at[1][0]].decode("latin-1") for at in heads)


def described(address: str) -> tuple[ssl.SSLContext, str, int]:
    """Return context, host and port of one of Twisted's `tls:` and `ssl:` endpoint strings."""
    (_, *words), named = words_of(address)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        host = named.get("host") or words.pop(0)
        port = int(named.get("port") or words.pop(0))
        if roots := named.get("trustRoots") or named.get("caCertsDir"):
            for path in Path(roots).glob("*.pem"):
                with contextlib.suppress(OSError):
                    context.load_verify_locations(path)
        else:
            context.load_default_certs()
        if certificate := named.get("certificate") or named.get("certKey"):
            context.load_cert_chain(certificate, named.get("privateKey"), password="")
    except (IndexError, ValueError, OSError) as error:
        raise BadConfiguration(
            f"{address!r} is no usable address ({error}); write "
            "tls:HOST:PORT:certificate=FILE:privateKey=FILE:trustRoots=DIRECTORY"
        ) from error
    return context, host, port
