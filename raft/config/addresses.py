"""Addresses as a configuration holds them: checked, and brought to the one way to write them.

What an address means is the transport's to say (`raft.transport.endpoints`). Here stands what
a configuration asks beyond that: equal addresses must be equal strings, since the cluster's id
is derived from them; a port to dial cannot be 0; and whether an address to dial follows from
an endpoint to listen on.
"""

from __future__ import annotations

import re

from raft.errors import BadConfiguration
from raft.transport.endpoints import Address, parse_dial, parse_listen, quoted

EVERYWHERE = ("0.0.0.0", "::")  # noqa: S104
_USUAL = re.compile(r"tcp:[0-9]+(:interface=[0-9.]+)?")
_HOST = re.compile(r"[A-Za-z0-9.:%_-]+")


def dialled(text: str) -> str:
    """Return `text`, an address to dial, as `tcp:host:port` or `unix:/path`.

    Raises:
        ValueError: It is neither of these, nor a `host:port` that stands for the first.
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
    raise ValueError(f"{address.kind!r} is no kind of address to dial; write host:port")


def refuse_everywhere(address: Address) -> None:
    """Refuse to give others an address that stands for all those of a machine.

    Raises:
        ValueError: nobody can dial it; the text says what to write.
    """
    if address.host in EVERYWHERE:
        raise ValueError(
            f"{address.host} means all addresses of a machine, and nobody can dial that; write the "
            "one at which others reach this node"
        )


def listening(text: str) -> str:
    """Return the endpoint string that `text` is or, as `host:port`, stands for.

    Raises:
        ValueError: Twisted does not understand it, its port is not in [0, 65536), or its path
            is relative: the directory that a daemon runs in is not the one it was started in.
    """
    try:
        address = parse_listen(text)
    except BadConfiguration as error:
        raise ValueError(str(error.args[0])) from error
    if address.kind == "unix":
        _unix(address.path)
    if _USUAL.fullmatch(address.text):
        return address.text
    # Importing it takes longer than all else that a command such as `raft status` does.
    from twisted.internet.endpoints import serverFromString

    try:
        # Only `listen` would touch a reactor: making the endpoint just keeps it.
        serverFromString(object(), address.text)
    except (ValueError, TypeError, LookupError, OSError) as error:
        reason = str(error) if isinstance(error, ValueError | OSError) else "wrong arguments"
        raise ValueError(
            f"it is no endpoint to listen on ({reason}); write for example 127.0.0.1:7001"
        ) from error
    return address.text


def derived(listen: str) -> str | None:
    """Return the address to dial for what listens on `listen`, if it is concrete.

    A port of 0, all interfaces (none given, `0.0.0.0`, `::`) and kinds other than TCP and
    UNIX sockets say too little: None.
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
