"""Validation across the keys of node.toml: errors, and warnings about questionable settings."""

from __future__ import annotations

from collections.abc import Iterator

from raft.config.node_config import NodeConfig
from raft.config.readers import nearest, shown
from raft.transport.endpoints import UNCHECKED_TLS, parse_dial, parse_listen

HEARTBEATS_IN_TIMEOUT = 2
"""The minimum number of heartbeats per election timeout, so that one may be late or lost."""


def check_together(config: NodeConfig) -> None:
    """Raise ValueError, which names the key, if keys contradict each other."""
    timings, limits, listen = config.timings, config.limits, config.listen
    if timings.election_timeout < HEARTBEATS_IN_TIMEOUT * timings.heartbeat:
        raise ValueError(
            f"timings.election_timeout: {timings.election_timeout:g} s is less than "
            f"{HEARTBEATS_IN_TIMEOUT} heartbeats of {timings.heartbeat:g} s, so every late "
            f"heartbeat would start an election; set it to {5 * timings.heartbeat:g} or more"
        )
    if limits.uncommitted_bytes < limits.command_bytes:
        raise ValueError(
            f"limits.uncommitted_bytes: {limits.uncommitted_bytes} is less than one command of "
            f"limits.command_bytes = {limits.command_bytes}; raise it to at least that size"
        )
    ids = [member.id for member in config.members]
    if ids and config.node.id not in ids:
        raise ValueError(
            f"node.id: {config.node.id!r} is not among the members {', '.join(ids)}"
            f"{nearest(config.node.id, ids)}; add it to [[members]], or leave out all members "
            "for a node that will be added to a running cluster"
        )
    if listen.peers == listen.clients and (
        parse_listen(listen.peers).port or "unix" in listen.peers
    ):
        raise ValueError(
            f"listen.clients: the same as listen.peers, {listen.peers!r}; use different endpoints"
        )
    if listen.http_api and not listen.http:
        raise ValueError('listen.http_api: it needs a port; add http = "tcp:PORT" to [listen]')
    if not listen.allow_plaintext and config.credentials is None:
        _refuse_plaintext(config)


def _refuse_plaintext(config: NodeConfig) -> None:
    listen = config.listen
    opened = [("listen.peers", listen.peers), ("listen.clients", listen.clients)]
    if listen.http:
        opened.append(("listen.http", listen.http))
    used = [(key, endpoint, parse_listen(endpoint)) for key, endpoint in opened]
    for place, member in enumerate(config.members, start=1):
        used.append((f"members[{place}].peers", member.peers, parse_dial(member.peers)))
    for key, endpoint, address in used:
        if address.is_encrypted and (listen.http_api or key != "listen.http"):
            raise ValueError(f"{key}: {endpoint!r} {UNCHECKED_TLS}")
        if not address.is_encrypted and not address.is_private:
            raise ValueError(
                f"{key}: {endpoint!r} would carry plaintext beyond this host, which anyone on the "
                "network can read and change; use 127.0.0.1 (for [listen], "
                ":interface=127.0.0.1), add [tls], or set listen.allow_plaintext = true on a "
                "network that you trust"
            )


def warnings_of(config: NodeConfig) -> Iterator[str]:
    """Yield one sentence for each setting that is allowed, but probably a mistake."""
    if config.credentials is not None and config.listen.allow_plaintext:
        yield "with listen.allow_plaintext, anybody may do anything without a certificate"
    count = len(config.members)
    if count and count % 2 == 0:
        yield (
            f"{count} voters tolerate the loss of {(count - 1) // 2}, no more than "
            f"{count - 1} would; use an odd number"
        )
    for key in ("peers", "clients"):
        listen, dialled = getattr(config.listen, key), getattr(config.advertise, key)
        if ":" in parse_dial(dialled).host and listens_on_ipv4(listen):
            yield ipv4_warning(key, listen, dialled)
    for member in config.members:
        if member.id == config.node.id:
            for key in ("peers", "clients"):
                mine, listed = getattr(config.advertise, key), getattr(member, key)
                if mine != listed:
                    yield f"advertise.{key} is {mine}, but [[members]] has {listed} for this node"


def listens_on_ipv4(listen: str) -> bool:
    """Return whether an endpoint listens only on IPv4."""
    opened = parse_listen(listen)
    return opened.kind == "tcp" and ":" not in opened.host


def ipv4_warning(key: str, listen: str, dialled: str) -> str:
    """Return the warning that the listener `key` is IPv4-only, but is dialled on IPv6."""
    return (
        f"listen.{key} = {shown(listen)} listens only on IPv4, but others reach {dialled} on IPv6; "
        f'write {key} = "tcp6:{parse_listen(listen).port}"'
    )
