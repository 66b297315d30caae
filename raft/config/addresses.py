"""Validation and normalization of the addresses in a configuration file.

`raft.transport.endpoints` parses addresses. This module adds the rules of a configuration: equal
addresses must be equal strings, because the cluster id is derived from them, and a port to connect
to cannot be 0. It also derives the address to connect to from a listening endpoint.
"""

from __future__ import annotations

import re

from raft.errors import BadConfiguration
from raft.transport.endpoints import Address, parse_dial, parse_listen, quoted

EVERYWHERE = ("0.0.0.0", "::")  # noqa: S104
_USUAL = re.compile(r"tcp:[0-9]+(:interface=[0-9.]+)?")
_HOST = re.compile(r"[A-Za-z0-9.:%_-]+")


def dialled(text: str) -> str:
    """Normalize `text`, an address to connect to, as `tcp:host:port` or `unix:/path`.

    Raises:
        ValueError: `text` has neither of these forms, and is not `host:port`.
    """
    try:
        address = parse_dial(text)
    except BadConfiguration as error:
        raise ValueError(str(error.args[0])) from error
    if address.kind == "unix":
        return _unix(address.path)
    if address.kind in ("tcp", "tcp6"):
        refuse_everywhere(address)
        return _tcp(address.host, address.port)
    raise ValueError(f"{address.kind!r} addresses cannot be connected to; write host:port")


def refuse_everywhere(address: Address) -> None:
    """Reject a wildcard address, such as 0.0.0.0, as an address for others to connect to.

    Raises:
        ValueError: `address` is a wildcard.
    """
    if address.host in EVERYWHERE:
        raise ValueError(
            f"{address.host} means all addresses of a host, so others cannot connect to it; write "
            "the address at which they reach this node"
        )


def listening(text: str) -> str:
    """Validate an endpoint to listen on, and expand `host:port` to an endpoint string.

    Raises:
        ValueError: Twisted cannot parse it, its port is not in [0, 65536), or its path is relative.
            A relative path is unsafe because a daemon changes its working directory.
    """
    try:
        address = parse_listen(text)
    except BadConfiguration as error:
        raise ValueError(str(error.args[0])) from error
    if address.kind == "unix":
        _unix(address.path)
    if _USUAL.fullmatch(address.text):
        return address.text
    # This import takes longer than everything else in a command such as `raft status`.
    from twisted.internet.endpoints import serverFromString

    try:
        # The endpoint only stores the reactor until `listen` is called, so a dummy object suffices.
        serverFromString(object(), address.text)
    except (ValueError, TypeError, LookupError, OSError) as error:
        reason = str(error) if isinstance(error, ValueError | OSError) else "wrong arguments"
        raise ValueError(
            f"not a valid endpoint to listen on ({reason}); write for example 127.0.0.1:7001"
        ) from error
    return address.text


def derived(listen: str) -> str | None:
    """Return the address at which others can connect to the endpoint `listen`, or None.

    No address can be derived from port 0, from all interfaces (none given, `0.0.0.0` or `::`), or
    from endpoint types other than TCP and UNIX sockets.
    """
    address = parse_listen(listen)
    if address.kind == "unix":
        return _unix(address.path)
    is_everywhere = address.host in ("", *EVERYWHERE)
    if address.kind not in ("tcp", "tcp6") or is_everywhere or address.port == 0:
        return None
    return _tcp(address.host, address.port)


def _tcp(host: str, port: int) -> str:
    if not _HOST.fullmatch(host):
        raise ValueError(f"{host!r} is not a host name or an IP address")
    if port == 0:
        raise ValueError("the port must be a number from 1 to 65535, not 0")
    return f"tcp:{quoted(host.lower())}:{port}"


def _unix(path: str) -> str:
    if not path.startswith("/"):
        raise ValueError(f"{path!r} is relative; write unix:/path")
    return f"unix:{quoted(path)}"
