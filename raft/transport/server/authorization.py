"""Authorization of clients on a node with TLS: who asks, and with which role [SECURITY 25].

Every box passes `AuthorizingServer.box_received`, and needs the role that its command declares. A
member that passes questions on names the caller in each box, and the leader judges it again.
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
    """Takes small boxes only, and answers none, until it knows the client.

    A client without a name is an admin. It exists at a UNIX socket, and with `allow_plaintext`.
    """

    def __init__(self, node_tls: NodeTls, *arguments: Any, **named: Any) -> None:
        """Take the arguments of `ClientServer` after the first."""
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
        """Commands that need no further look."""

    def channel_known(self) -> None:
        """Let a known client begin with a large box: it need not greet."""
        if self._rejection_reason() is None:
            self.parser.limit_bytes, self.parser.limit_keys = self._known_limits

    def _rejection_reason(self) -> str | None:
        """Find the client's name, or return why it may not be here at this moment."""
        if self.is_plaintext and not self._node_tls.allow_plaintext:
            return PLAINTEXT
        if self.tls is not None or self._token_hash:
            try:
                self._name = self._node_tls.identify(self.tls, self._token_hash)
            except Unauthorized as error:
                return str(error.args[0])
        return None

    def review(self) -> None:
        """Close the connection if its certificate, token or name counts no longer."""
        if self.has_handshake and self.is_open:
            former, reason = self._name, self._rejection_reason()
            if reason is not None or self._name != former:
                self.abandon(reason or "the access file gives it another name")

    def box_received(self, box: Box) -> None:
        """Pass a question on if its caller may ask it."""
        command = box.get(b"_command", b"")
        if (command in self._unchecked and b"caller" not in box) or self._judge(command, box):
            super().box_received(box)

    def _judge(self, command: bytes, box: Box) -> bool:
        ask = box.get(b"_ask")
        if not ask or len(ask) > TAG_BYTES:
            raise BadMessage("a box that is no question")
        if not self.has_handshake and not self._let_in(ask, box):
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

    def _let_in(self, ask: bytes, box: Box) -> bool:
        """Judge the client at its first box."""
        if b"token" in box:
            self._token_hash = hashed(box[b"token"])
        if (reason := self._rejection_reason()) is not None:
            self.refuse(ask, reason)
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
        """Return who asks; raise a RaftError if that cannot be believed."""
        node_tls, named = self._node_tls, box.get(b"caller")
        if self._name is not None and (
            rejection_reason := node_tls.caller_rejection_reason(self._name)
        ):
            # The clients of a removed node are not at fault: they may ask another one.
            raise (
                NotAppended(rejection_reason) if self._forwards else Unauthorized(rejection_reason)
            )
        if not self._forwards:
            if named is not None:
                raise Unauthorized("only a member that passes questions on may name a caller")
            return self._name
        try:
            caller = Principal.named(node_tls.principal.cluster, (named or b"").decode())
        except ValueError:
            raise Unauthorized("a question that is passed on must name its caller") from None
        if rejection_reason := node_tls.denial(caller):
            raise Unauthorized(rejection_reason)
        return caller

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Count no longer."""
        self._node_tls.plaintext.discard(self)
        super().connectionLost(reason)
