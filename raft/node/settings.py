"""What one node is told: by a file, an application or a test."""

from __future__ import annotations

from typing import Final, Literal, cast

from attrs import evolve, field, frozen

import twisted
from raft.codec import LARGEST_COMMAND_BYTES
from raft.core.configuration import Member
from raft.core.server import Options
from raft.errors import BadConfiguration
from raft.formats.records import SessionLimits
from raft.node.bounds import Bounds
from raft.runtime.defaults import REQUEST_TIMEOUT_SECONDS, SEGMENT_SIZE_BYTES, SESSION_RESULTS
from raft.security.credentials import NodeCredentials
from raft.security.keys import NO_KEYS, Keyring
from raft.transport.endpoints import UNCHECKED_TLS, parse_listen, require_private
from raft.transport.host_names import host_patterns
from raft.transport.peer.network import PeerLimits
from raft.transport.server.listener import ClientLimits

OLDEST_TWISTED: Final = (24, 11)
"""Older ones lack fixes for their web server, and TLS is not tested with them."""


@frozen
class NodeSettings:
    """What one node is told; times in seconds, sizes in bytes.

    Attributes:
        id: the server's id within its cluster.
        data_directory: where its log, snapshots and identity live.
        peer_endpoint: listens for other servers, an endpoint string (port 0 chooses one).
        client_endpoint: listens for clients, or empty: then only this process can call.
        http_endpoint: answers health, status and metrics (`raft.ops`), or empty for none.
        peer_address: where other servers dial this one; found out if it is empty and
            the endpoint names a host.
        first_members: the first configuration, the same on every first member; empty for a
            node that waits for `set_configuration` or for a leader.
        cluster_id: of the cluster that `first_members` found; required with them.
        forward: pass clients' writes on to the leader instead of naming it.
        allow_plaintext: listen without TLS on more than loopback and Unix sockets.
        timeout_seconds: of `write` and `read` if a call names none.
        hold: vote and replicate, and let the machine apply nothing: while an entry is skipped at
            which every server stops (`RaftService.skip`).
        repair: let a log that is found damaged at the start be repaired by the other servers.
        session_limits: what the sessions of the cluster are bounded by while this node leads,
            from the next session on that is opened.
        tls: the files of mutual TLS for peers and clients, or None. `allow_plaintext` then lets
            plaintext in beside it, with all rights.
        keys: encrypt the log, the snapshots and the backups that this node writes.
        cluster_name: what people call the cluster.
        reports: take figures once a second, and exchange them with the other members. Without it
            histograms stay empty, and a slow leader does not hand over.
        slow_disk_seconds: a leader hands over if its syncs keep taking longer. None for half an
            election timeout, 0 for never.
        slow_reactor_seconds: the same if its process keeps standing still for longer.
        http_hosts: more names and addresses under which `http_endpoint` answers, for probes and
            proxies. `*.example.com` stands for any first label, and `*` for every host.
        http_api: take writes and reads as JSON at `http_endpoint`.
        upgrades: with `manual` on any member, a new version or schema comes into force only by
            `RaftService.finalize_upgrade`. Until then the former release can start again.
    """

    id: str
    data_directory: str
    peer_endpoint: str
    client_endpoint: str = ""
    http_endpoint: str = ""
    peer_address: str = ""
    first_members: tuple[Member, ...] = ()
    cluster_id: str = ""
    forward: bool = False
    allow_plaintext: bool = False
    timeout_seconds: float = REQUEST_TIMEOUT_SECONDS
    hold: bool = False
    segment_size_bytes: int = SEGMENT_SIZE_BYTES
    options: Options = Options()
    bounds: Bounds = Bounds()
    client_limits: ClientLimits = ClientLimits()
    repair: bool = False
    session_limits: SessionLimits = SessionLimits(results=SESSION_RESULTS)
    tls: NodeCredentials | None = None
    keys: Keyring = field(default=NO_KEYS, kw_only=True)
    cluster_name: str = ""
    reports: bool = True
    slow_disk_seconds: float | None = None
    slow_reactor_seconds: float | None = None
    http_hosts: tuple[str, ...] = field(default=(), kw_only=True)
    http_api: bool = field(default=False, kw_only=True)
    upgrades: Literal["automatic", "manual"] = field(default="automatic", kw_only=True)


def check_settings(settings: NodeSettings) -> None:
    """Refuse what a node could not start with.

    Raises:
        BadConfiguration: says what is wrong, and what would be right.
    """
    if (twisted.version.major, twisted.version.minor) < OLDEST_TWISTED:  # type: ignore[attr-defined]
        raise BadConfiguration(
            f"Twisted {twisted.__version__} is too old; run: pip install --upgrade 'twisted[tls]'"
        )
    endpoints = (settings.peer_endpoint, settings.client_endpoint, settings.http_endpoint)
    for endpoint in filter(None, endpoints):
        _check_endpoint(settings, endpoint)
    if settings.upgrades not in ("automatic", "manual"):
        raise BadConfiguration(f'upgrades is {settings.upgrades!r}; give "automatic" or "manual"')
    if settings.http_api and not settings.http_endpoint:
        raise BadConfiguration("http_api needs an http_endpoint")
    try:
        host_patterns(settings.http_hosts)
    except ValueError as error:
        raise BadConfiguration(f"http_hosts: {error}") from None
    if not isinstance(cast("object", settings.tls), NodeCredentials | None):
        raise BadConfiguration("tls: give raft.NodeCredentials(FILE)")
    if not isinstance(cast("object", settings.keys), Keyring):
        raise BadConfiguration("keys: give raft.Keyring.from_file(FILE)")
    if settings.first_members:
        ids = [member.id for member in settings.first_members]
        if settings.id not in ids:
            raise BadConfiguration(f"{settings.id!r} is not among the first members {ids}")
        if not settings.cluster_id:
            raise BadConfiguration("first members need a cluster id that all of them share")


def _check_endpoint(settings: NodeSettings, endpoint: str) -> None:
    address = parse_listen(endpoint)
    if settings.tls is not None:
        if address.kind not in ("tcp", "tcp6", "unix", "systemd"):
            raise BadConfiguration(f"{endpoint!r} does not go with [tls]; write tcp:PORT")
    elif not settings.allow_plaintext:
        if address.is_encrypted and (settings.http_api or endpoint != settings.http_endpoint):
            raise BadConfiguration(f"{endpoint!r} {UNCHECKED_TLS}")
        require_private(endpoint, False, listen=True)


def peer_limits() -> PeerLimits:
    """Return limits under which every message passes that a node may have to send.

    One command may have to travel by itself, and another member's file may allow larger ones.
    """
    limits = PeerLimits()
    message_bytes = LARGEST_COMMAND_BYTES + (1 << 20)
    return evolve(limits, message_bytes=message_bytes, queue_bytes=2 * message_bytes)


def client_limits(settings: NodeSettings, command_bytes: int) -> ClientLimits:
    """Return limits under which a client's question may hold a command of `command_bytes`."""
    limits = settings.client_limits
    # A question holds at most one command of the largest size, and what is around it.
    return evolve(limits, box_bytes=max(limits.box_bytes, command_bytes + (64 << 10)))
