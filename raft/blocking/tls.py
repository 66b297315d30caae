"""TLS through the standard library's `ssl`, with the same checks as `RaftClient`."""

from __future__ import annotations

import contextlib
import re
import socket
import ssl
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from raft.blocking.attempts import Steps
from raft.blocking.interrupts import pass_on
from raft.errors import BadConfiguration, PeerRefused
from raft.security.credentials import Credentials
from raft.security.names import Principal, principal_in
from raft.security.node_check import NodeCheck
from raft.security.pem import as_pem, certificates_in, checked_authorities, is_standard, key_in
from raft.security.private_files import change_marks
from raft.transport.client.failures import HUNG_UP, cannot_connect, plain_address
from raft.transport.endpoints import parse_dial, words_of


class SocketTls:
    """Secures a client's sockets, and accepts the nodes that `NodeCheck` accepts."""

    def __init__(self, credentials: Credentials, falls_back: bool) -> None:
        """Load the files; raise `BadConfiguration` if they are invalid.

        If `falls_back` is true, a node that does not speak TLS yet is dialled again in plaintext.
        """
        self._falls_back = falls_back
        self._files = credentials.certificate, credentials.key_file, credentials.authorities_file
        self._nodes = NodeCheck()
        self._read()

    def _read(self) -> None:
        marks = change_marks(*self._files)
        certificate, key, authorities = self._files
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # A node's name is a URI in its certificate, which `wrap` checks instead.
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        try:
            if certificate:
                _load_own(context, certificate, key)
            trusted = certificates_in(checked_authorities(authorities))
            context.load_verify_locations(cadata=b"".join(trusted))
        except OSError as error:
            _explain(certificate, key, authorities)
            raise BadConfiguration(
                f"{certificate or authorities}: OpenSSL cannot use it: {error}"
            ) from error
        if certificate and (own := own_name(certificate)):
            self._nodes.cluster = own.cluster
        self._context, self._marks = context, marks

    def wrap(self, dial: Callable[[], Steps[socket.socket]], address: str) -> Steps[socket.socket]:
        """Connect by calling `dial`, do the TLS handshake, and return the secured socket.

        Raises `PeerRefused` if the node's name is not acceptable. If the node hangs up on TLS and
        fallback is allowed, a new plaintext socket is returned instead. Changed certificate files
        are reloaded first.
        """
        if change_marks(*self._files) != self._marks:
            # If the files are half renewed and do not load, keep using the old ones.
            with contextlib.suppress(BadConfiguration, OSError):
                self._read()
        plain, host = (yield from dial()), parse_dial(address).host
        try:
            secured = yield from with_tls(self._context, plain, host)
        except (
            ssl.SSLEOFError,
            ssl.SSLZeroReturnError,
            ssl.SSLSyscallError,
            ConnectionError,
        ) as error:
            pass_on(error)
            if self._falls_back:
                return (yield from dial())
            raise cannot_connect(address, HUNG_UP) from error
        shown: Any = secured.getpeercert()
        found = principal_in(uri for kind, uri in shown.get("subjectAltName", ()) if kind == "URI")
        rejection_reason = self._nodes.rejection_reason(
            found, host, lambda: secured.getpeercert(True) or b""
        )
        if rejection_reason:
            secured.close()
            raise PeerRefused(f"{plain_address(address)}: {rejection_reason}")
        return secured


def with_tls(context: ssl.SSLContext, plain: socket.socket, host: str) -> Steps[ssl.SSLSocket]:
    """Do the TLS handshake on the non-blocking socket `plain`, which is closed if that fails."""
    with plain:
        secured = context.wrap_socket(plain, server_hostname=host, do_handshake_on_connect=False)
    try:
        while True:
            try:
                secured.do_handshake()
                return secured
            except (ssl.SSLWantReadError, ssl.SSLWantWriteError) as blocked:
                writes = isinstance(blocked, ssl.SSLWantWriteError)
            yield secured, writes
    except BaseException:
        secured.close()
        raise


def _load_own(context: ssl.SSLContext, certificate: str, key: str) -> None:
    content = b"".join(map(as_pem, certificates_in(certificate))) + key_in(key)
    if is_standard(certificate) and is_standard(key):
        context.load_cert_chain(certificate, key, password="")
        return
    # `ssl` loads a key only from a file. Other users cannot enter this directory.
    try:
        directory = tempfile.TemporaryDirectory()
    except OSError as error:
        raise BadConfiguration(
            f"{certificate}: it or its key is not standard PEM, and no corrected copy can be "
            f"made: {error}; put each BEGIN and END on a line of its own, or set TMPDIR"
        ) from error
    with directory:
        copy = Path(directory.name, "client.pem")
        copy.write_bytes(content)
        context.load_cert_chain(copy, password="")


def _explain(certificate: str, key: str, authorities: str) -> None:
    """Check the TLS files as a node does, and raise its error, which is clearer than `ssl`'s."""
    from raft.security.certificates import read_certificates, read_key

    if certificate:
        read_key(key, read_certificates(certificate))
    read_certificates(authorities)


def own_name(path: str) -> Principal | None:
    """Return the name in this client's own certificate. OpenSSL parses those of other parties.

    `ssl` does not expose it, and importing a parser would make a CLI command 50% slower. So this
    searches the DER bytes, in which a URI follows the byte 0x86 and its length.
    """
    content = certificates_in(path)[0]
    heads = re.finditer(rb"\x86\x81?(.)(?=raft://)", content, re.DOTALL)
    return principal_in(content[at.end() : at.end() + at[1][0]].decode("latin-1") for at in heads)


def described(address: str) -> tuple[ssl.SSLContext, str, int]:
    """Parse a Twisted `tls:` or `ssl:` endpoint string into an SSL context, host and port."""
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
            f"{address!r} is not a usable address ({error}); write "
            "tls:HOST:PORT:certificate=FILE:privateKey=FILE:trustRoots=DIRECTORY"
        ) from error
    return context, host, port
