"""Whole nodes with TLS in this process, and the certificates with which tests ask them."""

from __future__ import annotations

import ssl
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from raft import Credentials, NodeCredentials, NodeSettings, RaftClient, RaftService
from raft.core.server import Options
from raft.release import VERSION
from raft.security import authority
from raft.security.authority import Authority
from raft.security.names import Principal
from raft.security.private_files import write_private
from raft.transport.boxes import encode_box
from raft.transport.client.dialling import dial
from raft.transport.client.protocol import ClientConnection
from raft.transport.endpoints import client_endpoint
from raft.transport.ports import address_of
from raft.transport.tls.client_side import ClientTls, client_tls
from tests.node.running import Nodes, outcome

SECONDS = 20.0


class SecuredNodes(Nodes):
    """Nodes of the cluster `demo`; all share one file of authorities, and one access file."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.authority = Authority.new("demo")
        write_private(path / "authorities.pem", self.authority.public_pem)
        self._opened: list[Any] = []
        self.set_access("denied = []")

    def set_access(self, text: str) -> None:
        write_private(self.path / "access.toml", text.encode())
        for node in self.all.values():
            node.tls.reload()

    def issue(
        self, name: str, cluster: str = "demo", by: Authority | None = None, **dates: float
    ) -> Credentials:
        principal = Principal.named(cluster, name)
        return self._saved((by or self.authority).issue(principal, ["127.0.0.1"], **dates))

    def issue_with(self, names: Iterable[x509.GeneralName] | bytes) -> Credentials:
        """Sign what another tool might: any names, or any bytes in their place."""
        key = ec.generate_private_key(ec.SECP256R1())
        extension = (
            x509.UnrecognizedExtension(x509.OID_SUBJECT_ALTERNATIVE_NAME, names)
            if isinstance(names, bytes)
            else x509.SubjectAlternativeName(names)
        )
        draft = authority._draft(authority._subject("other", "tool"), key, -1, 1, signs=False)
        draft = draft.issuer_name(self.authority.certificate.subject).add_extension(
            extension, False
        )
        return self._saved(authority._pem(key, draft.sign(self.authority.key, hashes.SHA256())))

    def _saved(self, content: bytes) -> Credentials:
        path = self.path / f"{len(list(self.path.iterdir()))}.pem"
        write_private(path, content)
        return Credentials(path)

    @property
    def nameless(self) -> Credentials:
        return Credentials(authorities=self.path / "authorities.pem")

    def files(self, own: Credentials, **more: Any) -> NodeCredentials:
        access = self.path / "access.toml"
        return NodeCredentials(own.certificate, access=access, cluster="demo", **more)

    def settings(self, id: str, **changes: Any) -> NodeSettings:
        changes.setdefault("tls", self.files(self.issue(f"peer/{id}")))
        changes.setdefault("options", Options(heartbeat_seconds=0.05, election_timeout_seconds=1))
        return super().settings(id, **changes)

    async def alone(self, **changes: Any) -> RaftService:
        await self.found("a", **changes)
        return await self.leader()

    async def dial(self, node: RaftService, who: Any, token: str = "") -> ClientConnection:
        """Connect and log in as `who`: a name, credentials, a dialler, or None for plaintext."""
        who = self.issue(who) if isinstance(who, str) else who
        tls = client_tls(who, token) if isinstance(who, Credentials) else who
        connection = await dial(node.reactor, address_of(node.client_port), SECONDS, tls=tls)
        self._opened.append(connection)
        return connection

    async def connect(self, port: Any, who: Credentials | None) -> ClientConnection:
        """Connect without a handshake, and take any node of the CA."""
        from twisted.internet import endpoints, reactor

        connection = ClientConnection(reactor)
        if who is not None:
            tls = ClientTls(who)
            tls._nodes.cluster = ""
            connection.tls = tls.session_to("127.0.0.1")
        await endpoints.connectProtocol(client_endpoint(reactor, address_of(port)), connection)
        self._opened.append(connection)
        return connection

    def client(self, who: str | Credentials, **options: Any) -> RaftClient:
        addresses = [address_of(node.client_port) for node in self.all.values()]
        tls = self.issue(who) if isinstance(who, str) else who
        self._opened.append(
            RaftClient(addresses, tls=tls, **{"timeout_seconds": SECONDS} | options)
        )
        return self._opened[-1]

    def standard_context(self, name: str = "") -> ssl.SSLContext:
        """Return a context of Python's own TLS, with all its checks."""
        context = ssl.create_default_context(cafile=self.path / "authorities.pem")
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        if name:
            context.load_cert_chain(self.issue(name).certificate)
        return context

    async def stop(self) -> None:
        for each in self._opened:
            if (closed := each.close()) is not None:
                await closed
        await super().stop()


async def ask(connection: ClientConnection, command: str, **pairs: str) -> Any:
    """Send any box; return its answer or its error."""
    named = {"_command": command, **pairs}
    box = encode_box((key.encode(), value.encode()) for key, value in named.items())
    return await outcome(connection.ask([box], dict, False, SECONDS))


async def handshake_as_peer(connection: ClientConnection, id: str, **pairs: str) -> Any:
    said = {"version": "1", "cluster_id": "", "incarnation": "ab" * 8, "role": "peer"}
    said |= {"oldest_machine": "1", "newest_machine": "2", "release": VERSION} | pairs
    return await ask(connection, "Hello", server_id=id, **said)


def client_hello() -> bytes:
    """Return the first bytes of a client's handshake."""
    leaving = ssl.MemoryBIO()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.wrap_bio(ssl.MemoryBIO(), leaving, server_hostname="localhost").do_handshake()
    except ssl.SSLWantReadError:
        pass
    return leaving.read()
