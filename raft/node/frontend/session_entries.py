"""The part of a node's Deferred API that opens, keeps and closes sessions.

Each of these operations is a log entry. If the leader's session limits differ from those in force,
it includes them in the entry that opens a session. Clients cannot influence the limits.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any, Final, TypeVar

import msgspec
from attrs import define
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger

from raft.core.outputs import Role
from raft.errors import BadCommand, NotAppended, OutcomeUnknown, Overloaded, RaftError
from raft.formats.records import (
    NONCE_BYTES,
    SESSION_IDS_LIMIT,
    Kind,
    encode_registration,
    encode_sessions,
    session_id,
)
from raft.node.context import NodeContext
from raft.node.frontend.forwarding import Forwarder
from raft.node.frontend.named_callers import NamedCaller
from raft.node.requests.answers import Outcome, error_of, nobody
from raft.node.requests.batches import Batch
from raft.node.requests.pending import PendingRequests
from raft.numbering import OpenedSession, checked_session
from raft.transport.client.protocol import ClientConnection

_log = Logger()
T = TypeVar("T")

SPARED_SECONDS: Final = 60.0
"""The leader refuses a new session rather than evict one that was used within this time."""

WARNING_SECONDS: Final = 60.0
"""The minimum interval between two warnings about refused sessions."""

_decode_registered = msgspec.msgpack.Decoder(tuple[int, int, int, int]).decode
_decode_present = msgspec.msgpack.Decoder(list[bool]).decode


@define(eq=False)
class SessionEntries:
    """Appends the entries that manage sessions, or forwards the requests to the leader."""

    context: NodeContext
    pending: PendingRequests
    forwarder: Forwarder
    cluster_time_us: Callable[[], int]
    opening: int = 0
    """The number of sessions that are being opened."""
    refused_count: int = 0
    """The number of sessions that were refused because of a limit."""
    _warned_at: float = -WARNING_SECONDS

    def open(
        self,
        seconds: float,
        nonce: bytes | None,
        anywhere: bool = False,
        caller: NamedCaller | None = None,
    ) -> Deferred[OpenedSession]:
        """Open a client session; see `RaftService.open_session`.

        With `anywhere`, a follower forwards the request even if the setting `forward` is off.
        """
        drawn = secrets.token_bytes(NONCE_BYTES) if nonce is None else nonce

        def read(encoded: bytes) -> OpenedSession:
            index, timeout_us, results, results_bytes = _decode_registered(encoded)
            id = session_id(index, drawn)
            return OpenedSession(id, timeout_us / 1_000_000, results, results_bytes)

        try:
            if not isinstance(drawn, bytes) or len(drawn) != NONCE_BYTES:
                raise BadCommand(f"nonce is {drawn!r}; give {NONCE_BYTES} random bytes")
            if self.forwarder.is_needed or (anywhere and self.forwarder.follows):
                return self.forwarder.request(
                    seconds, lambda to, left: to.open_session(drawn, left), caller
                )
            if self.context.server.role is Role.LEADER:
                self._check_capacity()
        except RaftError as error:
            return fail(error)
        self.opening += 1
        opened = self._append(Kind.REGISTER, self._registration(drawn), seconds, read)
        return opened.addBoth(self._opened)

    def _opened(self, result: Any) -> Any:
        self.opening -= 1
        return result

    def _registration(self, nonce: bytes) -> bytes:
        limits = self.context.settings.session_limits
        # The applied limits may lag behind the log, but stating the same limits twice is harmless.
        in_force = self.context.replica.sessions.limits
        return encode_registration(nonce, None if limits == in_force else limits)

    def _check_capacity(self) -> None:
        """Refuse a new session if too many are being opened, or if it would evict one in use.

        At the session limit, every node deterministically evicts the least recently used session.
        This check runs only on the leader and is not part of that rule. It keeps a client that
        opens sessions in a loop from evicting everybody else's within seconds.
        """
        sessions, limits = self.context.replica.sessions, self.context.settings.session_limits
        if self.opening >= self.context.settings.bounds.opening_sessions:
            self._refuse(f"{self.opening} sessions are being opened already")
        ending = len(sessions) + self.opening - limits.sessions
        if ending < 0:
            return
        oldest = next(islice(sessions, ending, None), None)
        spared_us = min(int(SPARED_SECONDS * 1_000_000), limits.timeout_us // 3)
        if oldest is None or self.cluster_time_us() - oldest.touched_us < spared_us:
            self._refuse(
                f"the limit of {limits.sessions} sessions is reached, and all of them are in use"
            )

    def _refuse(self, reason: str) -> None:
        self.refused_count += 1
        now = self.context.clock()
        if now - self._warned_at >= WARNING_SECONDS:
            self._warned_at = now
            _log.warn(
                "{id} is refusing new sessions: {reason}. Raise limits.sessions, or find the "
                "client that opens sessions without closing them.",
                id=self.context.id,
                reason=reason,
            )
        raise Overloaded(reason)

    def keep(
        self, sessions: Sequence[bytes], seconds: float, caller: NamedCaller | None = None
    ) -> Deferred[list[bool]]:
        """See `RaftService.keep_sessions`."""
        return self._name(
            Kind.KEEP_ALIVE,
            sessions,
            seconds,
            lambda to, left: to.keep_sessions(sessions, left),
            caller,
        )

    def close(
        self,
        sessions: Sequence[bytes],
        seconds: float,
        caller: NamedCaller | None = None,
        anywhere: bool = False,
    ) -> Deferred[list[bool]]:
        """See `RaftService.close_sessions`."""
        return self._name(
            Kind.CLOSE_SESSION,
            sessions,
            seconds,
            lambda to, left: to.close_sessions(sessions, left),
            caller,
            anywhere,
        )

    def _name(
        self,
        kind: int,
        sessions: Sequence[bytes],
        seconds: float,
        ask: Callable[[ClientConnection, int], Deferred[list[bool]]],
        caller: NamedCaller | None,
        anywhere: bool = False,
    ) -> Deferred[list[bool]]:
        try:
            if len(sessions) > SESSION_IDS_LIMIT:
                raise BadCommand(
                    f"the request names {len(sessions)} sessions; name {SESSION_IDS_LIMIT} at most"
                )
            payload = encode_sessions([checked_session(each) for each in sessions])
        except RaftError as error:
            return fail(error)
        if self.forwarder.is_needed or (anywhere and self.forwarder.follows):
            return self.forwarder.request(seconds, ask, caller)
        return self._append(kind, payload, seconds, _decode_present)

    def _append(
        self, kind: int, payload: bytes, seconds: float, read: Callable[[bytes], T]
    ) -> Deferred[T]:
        """Append one entry, and fire with its result as decoded by `read`."""

        def cancel(_: object) -> None:
            if not batch.taken:
                batch.finish(NotAppended("cancelled"))
            elif not answered.called:
                answered.errback(OutcomeUnknown("cancelled after it was handed to the log"))

        def answer(result: list[Outcome] | RaftError) -> None:
            if answered.called:
                return
            if isinstance(result, RaftError):
                answered.errback(result)
            elif result[0][0]:
                answered.errback(error_of(result[0]))
            else:
                answered.callback(read(result[0][1]))

        answered: Deferred[T] = Deferred(cancel)
        batch = Batch([payload], self.context.clock() + seconds, nobody, kind)
        batch.answer = answer
        self.pending.write(batch)
        return answered
