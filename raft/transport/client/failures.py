"""Messages about failed connections, the same for all clients; without Twisted."""

from __future__ import annotations

import errno
import os
import socket

from raft.errors import NotAppended, PeerRefused, RaftError, cause_of

NO_NODE = "if a proxy listens there, the node behind it may be down"
HUNG_UP = f"it hung up during the TLS handshake; {NO_NODE}. Otherwise, does that port speak TLS?"
NO_ANSWER = "no answer within"
_LOST = "the connection to the node was lost"


def cannot_connect(address: str, cause: BaseException | str) -> NotAppended:
    """Return the error of a request that was not sent because there is no connection."""
    return NotAppended(f"cannot connect to {plain_address(address)}: {network_cause(cause)}")


def connect_timed_out(address: str, seconds: float) -> NotAppended:
    """Return the error for a connection attempt or handshake that timed out."""
    return cannot_connect(address, f"{NO_ANSWER} {round(seconds, 2):g} s")


def connection_lost(cause: BaseException | str) -> str:
    """Return the text for requests whose connection has ended; `cause` may be empty."""
    is_plain = not cause or isinstance(cause, ConnectionError)
    return _LOST if is_plain else f"{_LOST}: {network_cause(cause)}"


def handshake_failed(address: str, error: NotAppended | PeerRefused, has_tls: bool) -> RaftError:
    """Return the error for a connection whose handshake failed with `error`."""
    if isinstance(error, PeerRefused):
        return PeerRefused(plain_address(address), *error.args)
    cause = cause_of(error).removeprefix(f"{_LOST}: ")
    hint = "does it use TLS" if has_tls else "does it require TLS"
    if cause == _LOST:
        cause = (
            f"it closed the connection during the handshake; {NO_NODE}. Otherwise, is this the "
            f"client port, and {hint}?"
        )
    elif ";" not in cause:
        cause += f"; is this the client port, and {hint}?"
    return cannot_connect(address, cause)


def plain_address(address: str) -> str:
    """Return a TCP endpoint as `host:port`, and any other as it is."""
    return address.removeprefix("tcp:")


def network_cause(cause: BaseException | str) -> str:
    """Return the operating system's description of a socket error or a Twisted error."""
    if isinstance(cause, str):
        return cause
    if isinstance(cause, socket.gaierror) or type(cause).__name__ == "DNSLookupError":
        return "the host name does not resolve"
    if isinstance(cause, TimeoutError) or type(cause).__name__ == "TimeoutError":
        return "timed out"
    if type(cause).__name__ in ("SSLEOFError", "SSLZeroReturnError", "SSLSyscallError"):
        return "the other side closed the connection"
    # In the exceptions of `ssl`, `errno` is an OpenSSL code and not an OS error number.
    number = getattr(cause, "errno" if type(cause).__module__ == "builtins" else "osError", None)
    if isinstance(number, int) and number in errno.errorcode:
        text = os.strerror(number)
        return text[:1].lower() + text[1:]
    return cause_of(cause).removesuffix(".")
