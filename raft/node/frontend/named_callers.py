"""Authorization of writes: a client may use only its own sessions and its role's commands.

A session id ends with the nonce with which the session was opened. The node replaces the second
half of that nonce with a hash of the first half and the caller's name. Every node can thus check
who owns a session, without storing owners in the log or in snapshots.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, NoReturn

from raft.codec import PLAIN, WIDE_BYTES, Codec, collector_paused
from raft.errors import CommandError, RaftError, Unauthorized
from raft.formats.records import NONCE_BYTES
from raft.node.requests.answers import as_received
from raft.node.watchdog.calls import MachineCalls
from raft.security.names import RANKS, Principal
from raft.transport.tls.node_side import NodeTls

_HALF: Final = NONCE_BYTES // 2


class NamedCaller:
    """An authenticated client, identified by the name in its certificate.

    Attributes:
        check: raises a RaftError for an encoded command that this caller may not write.
        last_session: the last session that was verified to belong to this caller.
    """

    def __init__(self, name: Principal, tls: NodeTls, codec: Codec, calls: MachineCalls) -> None:
        self.name = name
        self.last_session = b""
        self._tls = tls
        self._codec = codec
        self._calls = calls
        self.check: Callable[[bytes], None] = codec.check
        machine = calls.replica.resolved
        if name.role != "admin" and machine.has_roles:
            self._role_of: Callable[[object], str] = machine.instance.role_of
            self._may_outline = machine.encoded is not None
            self.check = self._check_role

    def check_for_leader(self, payload: bytes) -> None:
        """Check a command that this node will send to the leader under its own name.

        The leader may run a newer release, in which a name that is unknown here is an admin's.
        """
        self.check(payload)
        machine = self._calls.replica.class_machine
        if machine is not None and self.name.role != "admin":
            machine.check_known(self._calls.run("decode", self._codec.decode, payload))

    def _check_role(self, payload: bytes) -> None:
        if len(payload) > WIDE_BYTES:
            with collector_paused():
                is_allowed = self._calls.run("role_of", self._is_allowed, payload)
        else:
            is_allowed = self._calls.run("role_of", self._is_allowed, payload)
        if not is_allowed:
            self._refuse("Write", f"the command needs the role admin; {self.name} has writer")

    def _is_allowed(self, payload: bytes) -> bool:
        try:
            command = self._codec.decode(payload, may_outline=self._may_outline)
        except CommandError as error:
            # The application's command type refused, perhaps with a subclass of its own.
            raise as_received(error) from error
        try:
            return RANKS[self._role_of(command)] <= RANKS[self.name.role]
        except Exception:
            # If the state machine cannot classify a command, only admins may write it.
            return False

    def permitted(self, query: bytes) -> bytes:
        """Return the encoded query that runs for this caller.

        The error of a queue's item may have a secret of its consumer, so only admins get it.
        """
        if b"failed" not in query or RANKS[self.name.role] >= RANKS["admin"]:
            return query
        replica = self._calls.replica
        if replica.class_machine is not None or replica.resolved.queues is not None:
            with suppress(RaftError):
                match PLAIN.decode(query):
                    case ["failed", _, _, _, True, *rest] as words:
                        return PLAIN.encode([*words[:4], "class", *rest])
        return query

    def marked(self, nonce: bytes) -> bytes:
        """Return `nonce` with its second half replaced by a hash that binds it to this caller.

        The hash covers the first half and the caller's name, so a second call changes nothing.
        """
        drawn = nonce[:_HALF]
        return drawn + hashlib.sha256(drawn + str(self.name).encode()).digest()[:_HALF]

    def require_own(self, command: str, sessions: Iterable[bytes]) -> None:
        """Raise Unauthorized unless this caller opened all `sessions`.

        Any session is accepted while `allow_plaintext` is set. `command` names the request when the
        refusal is recorded.
        """
        for session in sessions:
            nonce = session[-NONCE_BYTES:]
            # While TLS is being turned on, sessions may have been opened without a name.
            if nonce != self.marked(nonce) and not self._tls.allow_plaintext:
                self._refuse(command, f"the session was not opened by {self.name}")
            self.last_session = session

    def _refuse(self, command: str, reason: str) -> NoReturn:
        error = Unauthorized(reason)
        self._tls.note_refusal(command, error)
        raise error
