"""TLS for a node: its credentials, their reloading, and the authentication of peers and clients."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec
from attrs import frozen
from OpenSSL import SSL
from twisted.logger import Logger

from raft.errors import BadConfiguration, RaftError, Unauthorized
from raft.runtime.rate_limited_log import RateLimitedLog
from raft.security.access import AccessRules, read_access
from raft.security.certificates import CertificateFacts, moment, read_certificates
from raft.security.client_expiry import ClientExpiry
from raft.security.credentials import NodeCredentials
from raft.security.names import Principal, node_rejection_reason
from raft.security.pem import checked_authorities
from raft.security.private_files import change_marks
from raft.security.trust import AuthorityName, names_of, signers_of
from raft.transport.connection import BoxConnection
from raft.transport.tls.causes import NO_CERTIFICATE
from raft.transport.tls.contexts import LoadedCredentials
from raft.transport.tls.handshakes import HandshakeTurns
from raft.transport.tls.session import TlsSession

_log = Logger()

CHECK_INTERVAL_SECONDS: Final = 10.0
"""How often the files are checked for changes, and open connections are authenticated again."""
WARNING_SECONDS: Final = 86_400.0


@frozen
class NodeContexts:
    """The TLS contexts and access rules loaded from a node's files.

    A reload replaces them together.

    `first_to_end` is the certificate in the node's chain that expires first. `hosts` are the DNS
    names and IP addresses of its own certificate. `signed_by` are the CAs above that certificate,
    and `trusts` those from which it accepts other nodes.
    """

    principal: Principal
    peers: SSL.Context
    clients: SSL.Context
    access: AccessRules
    first_to_end: CertificateFacts
    hosts: list[str]
    signed_by: tuple[AuthorityName, ...]
    trusts: tuple[AuthorityName, ...]

    @classmethod
    def read(cls, files: NodeCredentials, id: str, cluster: str = "") -> NodeContexts:
        """Load the files of node `id`; raise a BadConfiguration that names an invalid one."""
        loaded = LoadedCredentials.read(files)
        own = loaded.chain[0]
        cluster = cluster or files.cluster or (own.principal.cluster if own.principal else "")
        access = read_access(files.access, cluster) if files.access and cluster else AccessRules()
        if rejection_reason := node_rejection_reason(access.holder(own), cluster, id):
            raise BadConfiguration(
                f"{files.certificate}: others would refuse this node: {rejection_reason}; "
                + _remedy(files, own, cluster, id)
            )
        more = []
        if files.client_authorities:
            more = read_certificates(checked_authorities(files.client_authorities))
        peers, clients = loaded.context(), loaded.context(more, files.minimum)
        proven = loaded.proven_chain()
        return cls(
            Principal(cluster, "peer", id),
            peers,
            clients,
            access,
            min(proven, key=lambda each: each.ends_at),
            own.hosts,
            signers_of([*proven, *loaded.chain[1:]]),
            names_of(loaded.authorities),
        )


def _remedy(files: NodeCredentials, own: CertificateFacts, cluster: str, id: str) -> str:
    """Explain how to give node `id` its identity, with the cluster's CA or an external one."""
    uri = Principal(cluster or "CLUSTER", "peer", id).uri
    issue = f"get one with the URI {uri}, as `raft certs issue DIRECTORY peer/{id}` makes it"
    if own.principal is not None:
        return issue
    if not own.names:
        return f"it has no subject alternative name that [names] could map, so {issue}"
    where = files.access or "a file that tls.access names"
    needs = "" if cluster else " and give NodeCredentials the cluster's name"
    line = f'{json.dumps(own.names[0])} = "peer/{id}"'
    return f"write {line} below [names] in {where}{needs}, or {issue}"


class NodeTls:
    """The TLS state of one node, for all its ports and dials. It is also its forwarder's dialler.

    Attributes:
        reviews: callbacks that authenticate the open connections again.
        unauthorized: the number of unauthorized requests, by command.
        plaintext: the open client connections without TLS, other than those on Unix sockets.
    """

    def __init__(
        self,
        reactor: Any,
        files: NodeCredentials,
        id: str,
        allow_plaintext: bool,
        is_member: Callable[[str], bool],
    ) -> None:
        """Read the files; raise BadConfiguration if one of them is wrong."""
        self.allow_plaintext = allow_plaintext
        self.handshake_pairs = [(b"forwards", b"True")]
        self.turns = HandshakeTurns(reactor)
        self.reauthorizers: list[Callable[[], object]] = []
        self.unauthorized: Counter[str] = Counter()
        self.plaintext: set[object] = set()
        self._reactor = reactor
        self._files = files
        self._is_member = is_member
        self._marks = self._current_marks()
        self._contexts = NodeContexts.read(files, id)
        self.principal = self._contexts.principal
        self._refusals = RateLimitedLog(_log)
        self._clients = ClientExpiry()
        self._reloads = 0
        self._error = ""
        self._warned_at = 0.0
        self._call: Any = None

    # -- Files -----------------------------------------------------------------------------

    def watch(self) -> None:
        """Reload changed TLS files, authenticate open connections again, and warn of expiry.

        This runs now, and then every `CHECK_INTERVAL_SECONDS` until `stop`. The warning is logged
        at most once a day.
        """
        self._call = self._reactor.callLater(CHECK_INTERVAL_SECONDS, self.watch)
        # Retry after an error, because a certificate can become valid while its file is unchanged.
        if self._error or self._current_marks() != self._marks:
            self.reload()
        else:
            self._reauthorize()
        now, first = time.time(), self._contexts.first_to_end
        if first.ends_soon(now) and abs(now - self._warned_at) >= WARNING_SECONDS:
            self._warned_at = now
            _log.warn(
                "{path} expires at {end}; renew it at its CA, or with `raft certs renew`",
                path=self._files.certificate,
                end=moment(first.ends_at),
            )

    def stop(self) -> None:
        """Stop the periodic checks."""
        if self._call is not None:
            self._call.cancel()
            self._call = None

    def reload(self) -> None:
        """Reload the files for new connections. If they are invalid, keep the previous contents.

        In either case, open connections are then authenticated again, and closed if they are no
        longer accepted.
        """
        id, old, self._marks = self.principal.id, self._marks, self._current_marks()
        try:
            contexts = NodeContexts.read(self._files, id, self.principal.cluster)
        except BadConfiguration as error:
            if not self._error or old != self._marks:
                _log.warn(
                    "{id} could not reload its TLS files and keeps the previous ones: {error}",
                    id=id,
                    error=error,
                )
            self._error = str(error)
        else:
            self._contexts, self._error = contexts, ""
            self._reloads += 1
            end = moment(self._contexts.first_to_end.ends_at)
            _log.info(
                "{id} reloaded its TLS certificates; they are valid until {end}", id=id, end=end
            )
        self._reauthorize()

    def _reauthorize(self) -> None:
        for reauthorize in self.reauthorizers:
            reauthorize()

    def _current_marks(self) -> list[object]:
        files = self._files
        own = files.certificate, files.key, files.authorities_file
        return change_marks(*own, files.client_authorities, files.access)

    def has_expired(self) -> bool:
        """Return whether the node's certificate, or that of its CA, has expired."""
        return self._contexts.first_to_end.ends_at <= time.time()

    def authorities(self) -> dict[str, Any]:
        """Return `signed_by` and `trusts` of the files that are in use."""
        return {"signed_by": [*self._contexts.signed_by], "trusts": [*self._contexts.trusts]}

    def condition(self) -> dict[str, Any]:
        """Return the fields of the node's health report that concern TLS."""
        clients = self._clients.certificates(now := time.time())
        expiring = {name: int(it.ends_at) for name, it in clients.items() if it.ends_soon(now)}
        digest = self._contexts.access.digest
        return {**self.authorities(), "access_digest": digest, "expiring_clients": expiring}

    def status(self) -> dict[str, object]:
        """Return the value of the key `tls` in the node's status."""
        now, first, access = time.time(), self._contexts.first_to_end, self._files.access
        return {
            "name": self.principal.uri,
            "expires_at": int(first.ends_at),
            "expires_seconds": int(first.ends_at - now),
            "expires_soon": first.ends_soon(now),
            **msgspec.to_builtins(self.authorities()),
            "client_expires_seconds": {
                name: int(it.ends_at - now) for name, it in self._clients.certificates(now).items()
            },
            "reloads": self._reloads,
            "reload_error": self._error,
            "access_failed": bool(access) and self._error.startswith(access),
            "allow_plaintext": self.allow_plaintext,
            "plaintext_connections": len(self.plaintext),
            "unauthorized": dict(self.unauthorized),
        }

    # -- Sessions --------------------------------------------------------------------------

    def session_to(self, host: str, peer: str = "") -> TlsSession:
        """Return a session for dialling `peer`, or any node if it is empty. `host` is ignored."""
        return TlsSession(
            self._contexts.peers, lambda shown: self.peer_rejection_reason(shown, peer)
        )

    def peer_session(self) -> TlsSession:
        """Return a TLS session for a connection accepted on the peer port.

        It verifies the certificate's chain but not its name. The name is checked at `Hello`, where
        the peer can be told why it is refused.
        """
        return TlsSession(self._contexts.peers)

    def client_session(self, for_anybody: bool = False) -> TlsSession:
        """Return a TLS session for a connection accepted from a client.

        The client must present a certificate, unless `for_anybody` is set or the access file has
        tokens.
        """
        is_optional = for_anybody or bool(self._contexts.access.tokens)
        return TlsSession(self._contexts.clients, needs_certificate=not is_optional)

    # -- Names -----------------------------------------------------------------------------

    @property
    def hosts(self) -> list[str]:
        """The DNS names and IP addresses of the node's present certificate."""
        return self._contexts.hosts

    def peer_rejection_reason(self, certificate: CertificateFacts | None, id: str) -> str | None:
        """Return why `certificate` does not authenticate its holder as node `id`, or None."""
        if certificate is None:
            return NO_CERTIFICATE
        found = self._contexts.access.holder(certificate)
        return node_rejection_reason(found, self.principal.cluster, id) or self.denial(found)

    def reauthorize_peers(self, connections: Iterable[BoxConnection]) -> None:
        """Close connections to nodes that the access file no longer accepts."""
        for each in connections:
            is_known = each.is_open and each.has_handshake
            certificate = each.tls.certificate if each.tls and is_known else None
            if certificate and (reason := self.peer_rejection_reason(certificate, each.speaker)):
                each.abandon(reason)

    def identify(self, session: TlsSession | None, token_hash: str = "") -> Principal:
        """Return a client's identity: from its token if it sent one, else from its certificate.

        Raises:
            Unauthorized: the client has no identity that this node currently accepts.
        """
        access, certificate = self._contexts.access, session.certificate if session else None
        if token_hash:
            found = access.bearer(token_hash)
            if found is None:
                raise Unauthorized("its token is not in this node's access file")
        elif certificate is None:
            raise Unauthorized(f"{NO_CERTIFICATE}, and no token")
        else:
            found = access.holder(certificate)
            if found is None or found.cluster != self.principal.cluster:
                raise Unauthorized(node_rejection_reason(found, self.principal.cluster))
            # Open connections between nodes outlive their certificates, so that expiry does not
            # stop a running cluster.
            if found.role != "peer" and certificate.ends_at < time.time():
                raise Unauthorized(f"its certificate expired at {moment(certificate.ends_at)}")
        if rejection_reason := self.caller_rejection_reason(found):
            raise Unauthorized(rejection_reason)
        if certificate is not None and not token_hash and found.role != "peer":
            self._clients.note(f"{found.role}/{found.id}", certificate, time.time())
        return found

    def caller_rejection_reason(self, caller: Principal) -> str | None:
        """Return why an authenticated caller may not use the client port, or None."""
        if caller.role == "peer" and caller != self.principal and not self._is_member(caller.id):
            return f"{caller.id} is not a member of the cluster; use an admin's certificate"
        return self.denial(caller)

    def denial(self, found: Principal | None) -> str | None:
        """Return a reason if the access file denies `found`, or None."""
        is_denied = found in self._contexts.access.denied
        return f"{found} is denied by the access file" if is_denied else None

    def note_refusal(self, command: str, error: RaftError) -> None:
        """Count and log an unauthorized `command` request."""
        self.unauthorized[command] += 1
        self._refusals.warn("Refused {command}: {reason}", command=command, reason=error.args[0])
