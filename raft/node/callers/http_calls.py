"""The calls of the JSON API: they reach the leader from any node, within the caller's rights."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from attrs import frozen
from twisted.internet.defer import Deferred

from raft.errors import Unauthorized
from raft.formats.records import NONCE_BYTES
from raft.node.callers.named_callers import NamedCaller
from raft.node.callers.write_once import WriteOnce
from raft.numbering import OpenedSession, SessionCall
from raft.security.names import RANKS, Principal
from raft.transport.tls.node_side import NodeTls

T = TypeVar("T")


@frozen
class HttpCalls:
    """See `raft.ops.api.server.Calls`. A call raises at once what the caller may not do."""

    once: WriteOnce
    write_anywhere: Callable[[object, float, SessionCall], Deferred[Any]]
    read_here: Callable[..., Deferred[Any]]
    tls: NodeTls | None

    def _writer(self, name: Principal | None, command: str) -> NamedCaller | None:
        if name is None or name.role == "peer" or self.tls is None:
            return None
        if RANKS[name.role] < RANKS["writer"]:
            error = Unauthorized(f"{command} needs the role writer; {name} has {name.role}")
            self.tls.note_refusal(command, error)
            raise error
        return NamedCaller(name, self.tls, self.once.codec, self.once.context.calls)

    def _retried(self, timeout: float | None, send: Callable[[float], Deferred[T]]) -> Deferred[T]:
        """Send to the leader until a try may have had an effect."""

        def attempt(seconds: float) -> Deferred[Any]:
            return Deferred.fromCoroutine(self.once.attempt(send, seconds))

        return self.once.serving.call(timeout, partial(self.once.retries.retried, attempt))

    def write(
        self,
        command: object,
        timeout: float | None,
        session: SessionCall | None,
        name: Principal | None,
    ) -> Deferred[Any]:
        """Apply a command in the caller's session, or else in that of the node."""
        seconds = self.once.serving.seconds_of(timeout)
        if (caller := self._writer(name, "Write")) is not None:
            caller.check(self.once.codec.encode(command))
            caller.require_own("Write", [session.id] if session else [])
        if session is None:
            return self.once.write(command, seconds)
        return self._retried(timeout, lambda left: self.write_anywhere(command, left, session))

    def read(self, query: object, timeout: float | None, consistency: str) -> Deferred[Any]:
        """Answer a query."""
        return self.read_here(query, timeout, consistency=consistency, retry=True)

    def open(self, timeout: float | None, name: Principal | None) -> Deferred[OpenedSession]:
        """Open a session that is the caller's."""
        caller, nonce = self._writer(name, "OpenSession"), secrets.token_bytes(NONCE_BYTES)
        nonce = caller.marked(nonce) if caller else nonce
        return self._retried(
            timeout, partial(self.once.sessions.open, nonce=nonce, anywhere=True, caller=caller)
        )

    def close(self, id: bytes, timeout: float | None, name: Principal | None) -> Deferred[bool]:
        """Close a session of the caller."""
        if (caller := self._writer(name, "CloseSessions")) is not None:
            caller.require_own("CloseSessions", [id])
        closed = self._retried(
            timeout, partial(self.once.sessions.close, [id], caller=caller, anywhere=True)
        )
        return closed.addCallback(lambda found: found[0])
