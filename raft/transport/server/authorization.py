"""Authentication and authorization of clients on a node with TLS [SECURITY 25].

Every box passes through `AuthorizingServer.box_received`, which requires the role that its command
declares. A member that forwards requests names the original caller in each box, and the leader
authorizes that caller again.
"""

from __future__ import annotations

from typing import Any, Final

from twisted.internet.protocol import connectionDone
from twisted.python.failure import Failure

from raft.errors import NotAppended, RaftError, Unauthorized
from raft.security.access import hashed
from raft.security.names import RANKS, Principal
from raft.transport.boxes import HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS, Box
from raft.transport.commands import QUESTIONS, Hello
from raft.transport.progress import PROGRESS
from raft.transport.rejections import (
    Rejection,
    RejectionKind,
)
from raft.transport.server.protocol import TAG_BYTES, ClientServer
from raft.transport.tls.causes import PLAINTEXT
from raft.transport.tls.node_side import NodeTls
from raft.transport.wire import BadMessage

_ROLES: Final = {each.commandName: each.role for each in QUESTIONS if each is not Hello}
_ALLOWED: Final = {
    role: frozenset(command for command, needed in _ROLES.items() if RANKS[needed] <= rank)
    for role, rank in RANKS.items()
}


class AuthorizingServer(ClientServer):
    """A client connection that serves no request, and no large box, before authentication.

    An anonymous client is an admin. That is only possible on a Unix socket, or with
    `allow_plaintext`.
    """

    def __init__(self, node_tls: NodeTls, *arguments: Any, **named: Any) -> None:
        """Authenticate clients with `node_tls`; the other arguments go to `ClientServer`."""
        super().__init__(*arguments, **named)
        self.expect_tls(node_tls.client_session, node_tls.turns)
        self._node_tls = node_tls
        self._whole_service = self._service
        self._known_limits = self.parser.limit_bytes, self.parser.limit_keys
        self.parser.limit_bytes, self.parser.limit_keys = HANDSHAKE_BOX_BYTES, HANDSHAKE_KEYS
        self._name: Principal | None = None
        self._token_hash = ""
        self._forwards = False
        self._unchecked: frozenset[bytes] = frozenset()
        """Commands that this client's role allows, and which need no check per request."""

    def channel_known(self) -> None:
        """Raise the box limits if the client is already authenticated, as `Hello` is optional."""
        if self._rejection_reason() is None:
            self.parser.limit_bytes, self.parser.limit_keys = self._known_limits

    def _rejection_reason(self) -> str | None:
        """Identify the client; return why it must be rejected, or None."""
        if self.is_plaintext and not self._node_tls.allow_plaintext:
            return PLAINTEXT
        if self.tls is not None or self._token_hash:
            try:
                self._name = self._node_tls.identify(self.tls, self._token_hash)
            except Unauthorized as error:
                return str(error.args[0])
        return None

    def reauthorize(self) -> None:
        """Close the connection if its certificate, token or name is no longer accepted."""
        if self.has_handshake and self.is_open:
            old, reason = self._name, self._rejection_reason()
            if reason is not None or self._name != old:
                self.abandon(reason or "the access file now maps it to another name")

    def box_received(self, box: Box) -> None:
        """Dispatch a request if its caller may send it, and otherwise respond with an error.

        The first box also authenticates the client. If that fails, the connection is closed.
        """
        command = box.get(b"_command", b"")
        if (command in self._unchecked and b"caller" not in box) or self._authorize(command, box):
            super().box_received(box)

    def _authorize(self, command: bytes, box: Box) -> bool:
        ask = box.get(b"_ask")
        if not ask or len(ask) > TAG_BYTES:
            if command == PROGRESS and self._reports_progress:
                return False
            raise BadMessage(
                "received an AMP box that is not a request: its _ask tag is missing or too long"
            )
        if not self.has_handshake and not self._authenticate(ask, box):
            return False
        if command == b"Hello":
            return True
        if command not in _ROLES:
            self._refuse_unknown(ask, command)
            return False
        try:
            caller = self._caller(box)
            if caller is not None and command not in _ALLOWED[caller.role]:
                needs = f"{command.decode()} needs the role {_ROLES[command]}"
                raise Unauthorized(f"{needs}; {caller} has {caller.role}")
        except RaftError as error:
            self._node_tls.note_refusal(command.decode(), error)
            self._answer_error(ask, error)
            return False
        if self._forwards:
            self._serve(caller)
        return True

    def _authenticate(self, ask: bytes, box: Box) -> bool:
        """Authenticate the client at its first box; return whether it is accepted.

        An accepted client gets the full box limits. A rejected one is sent the reason, and is
        disconnected.
        """
        if b"token" in box:
            self._token_hash = hashed(box[b"token"])
        if (reason := self._rejection_reason()) is not None:
            self.refuse(ask, Rejection(RejectionKind.TLS, reason))
            return False
        self.counters.connected += 1
        self.has_handshake = True
        self.parser.limit_bytes, self.parser.limit_keys = self._known_limits
        if self.is_plaintext:
            self._node_tls.plaintext.add(self)
        name = self._name
        if name is None or name.role == "peer":
            self._forwards = box.get(b"forwards") == b"True"
        else:
            self._unchecked = _ALLOWED[name.role]
        self._serve(name)
        return True

    def _serve(self, caller: Principal | None) -> None:
        service = self._whole_service
        is_client = caller is not None and caller.role != "peer"
        self._service = service.on_behalf_of(caller, self._node_tls) if is_client else service

    def _caller(self, box: Box) -> Principal | None:
        """Return the caller of a request; raise a RaftError if that identity is not accepted.

        On a forwarding connection this is the original client that the box names. None means an
        anonymous client.
        """
        node_tls, named = self._node_tls, box.get(b"caller")
        if self._name is not None and (
            rejection_reason := node_tls.caller_rejection_reason(self._name)
        ):
            # The clients of a removed node are not at fault, and may retry on another node.
            raise (
                NotAppended(rejection_reason) if self._forwards else Unauthorized(rejection_reason)
            )
        if not self._forwards:
            if named is not None:
                raise Unauthorized("only a member that forwards requests may name a caller")
            return self._name
        try:
            caller = Principal.named(node_tls.principal.cluster, (named or b"").decode())
        except ValueError:
            raise Unauthorized("a forwarded request must name its caller, as ROLE/ID") from None
        if rejection_reason := node_tls.denial(caller):
            raise Unauthorized(rejection_reason)
        return caller

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Remove the connection from the set of plaintext connections."""
        self._node_tls.plaintext.discard(self)
        super().connectionLost(reason)
