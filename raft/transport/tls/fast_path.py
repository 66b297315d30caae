"""The fast path for reading and writing under TLS, once the handshake is done.

Twisted's TLS layer buffers writes until the next reactor turn, and the socket waits for one more.
After each read it calls OpenSSL twice more, and each empty result is an exception. In the steady
state this module uses the OpenSSL connection directly. Handshakes, errors and shutdown remain with
Twisted's layer.
"""

from __future__ import annotations

from typing import Any, Final

from OpenSSL import SSL
from twisted.python.failure import Failure

from raft.runtime.twisted_internals import EMPTY_BUFFERS, end_tls, write_buffers
from raft.transport.boxes import Buffer

RECORD_BYTES: Final = 1 << 14
"""The most plaintext in one record."""
ADDED_BYTES: Final = 22
"""What TLS 1.3 adds to the plaintext of a record, its header of 5 bytes included."""
PORTION_BYTES: Final = 4 * RECORD_BYTES
"""How much is encrypted at a time. It is limited because OpenSSL's buffer never shrinks."""
_BUFFER_BYTES: Final = PORTION_BYTES * 3 // 2
"""A buffer size that fits one encrypted portion, even if the peer negotiated tiny records."""


class TlsFastPath:
    """Replaces `dataReceived` and `write` of Twisted's TLS layer on a TCP transport."""

    def __init__(self, transport: Any, protocol: Any) -> None:
        """Deliver decrypted bytes to `protocol` from now on. `can_bypass_tls` must be true."""
        self._transport = transport
        self._protocol = protocol
        self._layer = layer = transport.protocol
        self._tls: SSL.Connection = layer.getHandle()
        layer.dataReceived = self._received
        # Redirect the layer's writes too, or bytes buffered in it would be overtaken.
        layer.write = lambda octets: self.write_chunks([octets])

    def _received(self, octets: bytes) -> None:
        tls, size = self._tls, len(octets)
        tls.bio_write(octets)
        chunks: list[bytes] = []
        failure = None
        try:
            chunks += (tls.recv(RECORD_BYTES),)
            is_all = size == len(chunks[0]) + ADDED_BYTES and (
                octets[:5] == b"\x17\3\3%c%c" % ((size - 5) >> 8, (size - 5) & 255)
            )
            while not is_all:
                chunks += (tls.recv(RECORD_BYTES),)
        except SSL.WantReadError:
            pass
        except SSL.Error:
            failure = Failure()
        if chunks:
            self._protocol.dataReceived(b"".join(chunks))
        elif failure is None:
            # On a slow link, one record may take seconds to arrive.
            self._protocol.part_received(size)
        if failure is not None:
            end_tls(self._layer, failure)

    def write_chunks(self, chunks: list[Buffer]) -> None:
        """Encrypt `chunks`, and write them directly to the socket if nothing is buffered."""
        layer, transport, tls = self._layer, self._transport, self._tls
        plain = b"".join(chunks)
        if layer.disconnecting or transport.disconnecting or not transport.connected or not plain:
            return
        try:
            if len(plain) <= PORTION_BYTES:
                tls.sendall(plain)
                octets = tls.bio_read(_BUFFER_BYTES)
            else:
                octets = self.encrypt(plain)
        except SSL.Error:
            end_tls(layer, Failure())
            return
        if write_buffers(transport) == EMPTY_BUFFERS:
            try:
                octets = octets[transport.socket.send(octets) :]
            except OSError:
                # The socket is full, or broken: the reactor will report that.
                pass
        if octets:
            layer.transport.write(octets)

    def encrypt(self, plain: bytes) -> bytes:
        """Encrypt `plain` into TLS records, which must be the next bytes sent on the socket."""
        records = []
        for at in range(0, len(plain), PORTION_BYTES):
            self._tls.sendall(plain[at : at + PORTION_BYTES])
            records.append(self._tls.bio_read(_BUFFER_BYTES))
        return b"".join(records)
