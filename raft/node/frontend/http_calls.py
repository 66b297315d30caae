"""The node interface for the JSON API, which authorizes calls and routes them to the leader."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, TypeVar

from attrs import define, frozen
from twisted.internet.defer import CancelledError, Deferred, maybeDeferred

from raft.codec import WIDE_BYTES, collector_paused
from raft.errors import NotAppended, RaftError, StaleSequence, Unauthorized
from raft.formats.records import NONCE_BYTES
from raft.interfaces import ReadTerms
from raft.node.frontend.named_callers import NamedCaller
from raft.node.frontend.write_once import WriteOnce
from raft.node.requests.answers import Outcome, error_of
from raft.node.requests.reads import ReadBatch
from raft.numbering import OpenedSession, SessionCall
from raft.replica.outcomes import is_refusal
from raft.replica.session_commands import stored_in
from raft.security.names import RANKS, Principal
from raft.transport.server.answer_budget import SMALL_BYTES, AnswerBudget
from raft.transport.tls.node_side import NodeTls

T = TypeVar("T")


@define(eq=False)
class _Response:
    """The answer to one read, which counts in the node's budget until its caller has taken it."""

    budget: AnswerBudget
    is_open: bool = True
    is_paused: bool = False
    queued_bytes: int = 0

    def hold(self, result: bytes) -> bytes:
        if len(result) > SMALL_BYTES:
            self.is_paused, self.queued_bytes = True, len(result)
            self.budget.count(self)
        return result

    def end(self, _: None) -> None:
        self.is_open, self.queued_bytes = False, 0
        if self.is_paused:
            self.budget.freed(self)


@frozen
class HttpCalls:
    """Implements `raft.ops.api.server.NodeCalls`. An unauthorized call raises synchronously."""

    once: WriteOnce
    read_batch: Callable[[ReadBatch], None]
    tls: NodeTls | None

    def watched(self, function: Callable[[bytes], T], content: bytes) -> T:
        """Call `function` under the watchdog, so that keepalives are sent if it is slow."""
        with collector_paused() if len(content) > WIDE_BYTES else nullcontext():
            return self.once.context.calls.run("decode", function, content)

    def _writer(self, name: Principal | None, command: str) -> NamedCaller | None:
        if name is None or name.role == "peer" or self.tls is None:
            return None
        if RANKS[name.role] < RANKS["writer"]:
            error = Unauthorized(f"{command} needs the role writer; {name} has {name.role}")
            self.tls.note_refusal(command, error)
            raise error
        return NamedCaller(name, self.tls, self.once.codec, self.once.context.calls)

    def _retried(self, timeout: float | None, send: Callable[[float], Deferred[T]]) -> Deferred[T]:
        """Send to the leader, and retry as long as the attempts definitely had no effect."""

        def attempt(seconds: float) -> Deferred[Any]:
            return maybeDeferred(self.once.attempt, send, seconds)

        return self.once.serving.call(timeout, partial(self.once.retries.retried, attempt))

    def write(
        self,
        payload: bytes,
        timeout: float | None,
        session: SessionCall | None,
        name: Principal | None,
        encode_again: Callable[[], bytes] | None = None,
    ) -> Deferred[bytes]:
        """Apply an encoded command exactly once, and fire with its encoded result.

        It is written in `session`, or in the node's own session if that is None. `name` is the
        authenticated caller, if there is one. `encode_again` repeats the encoding of a method call.
        """
        seconds, caller = self.once.serving.seconds_of(timeout), self._writer(name, "Write")
        self.once.codec.check(payload)
        if caller is not None:
            caller.check_for_leader(payload)
            caller.require_own("Write", [session.id] if session else [])
        if session is None:
            return self.once.write_encoded(payload, seconds)
        write = partial(self.once.write_batch, [payload], session)

        def answer(outcomes: list[Outcome] | RaftError) -> bytes:
            try:
                return _only(outcomes)
            except StaleSequence as error:
                if encode_again is None or (stored := stored_in(error)) is None:
                    raise
                # If the node fills in a default such as a random id, no repeat has the same bytes.
                if encode_again() != payload:
                    return _only([stored])
                raise _other_arguments(stored) from None

        return self._retried(timeout, lambda left: write(left).addCallback(answer))

    def read(
        self,
        payload: bytes,
        timeout: float | None,
        consistency: str,
        sent: Deferred[None],
        name: Principal | None,
    ) -> Deferred[bytes]:
        """Fire with the encoded answer to an encoded query, retrying through an election.

        Cancelling interrupts a long query. `sent` fires when the response is no longer in memory.
        """
        once = self.once
        once.codec.check(payload)
        if name is not None and self.tls is not None:
            payload = NamedCaller(name, self.tls, once.codec, once.context.calls).permitted(payload)
        response = _Response(once.context.answer_budget)
        sent.addCallback(response.end)

        def read(seconds: float) -> Deferred[bytes]:
            needs_leader = consistency == "lease" and once.forwarder.follows
            terms = ReadTerms("linearizable" if needs_leader else consistency)
            deadline = once.context.clock() + once.serving.seconds_of(seconds)

            def cancel(_: object) -> None:
                # This comes first, since the batch's `NotAppended` would be retried.
                answered.errback(CancelledError())
                batch.finish(NotAppended("the caller has disconnected"))

            def answer(result: object) -> None:
                if not answered.called:
                    answered.callback(result)

            answered: Deferred[Any] = Deferred(cancel)
            batch = ReadBatch([payload], deadline, answer, terms, is_limited=False)
            batch.receiver = response
            self.read_batch(batch)
            return answered.addCallback(_only).addCallback(response.hold)

        return once.serving.call(timeout, partial(once.retries.retried, read))

    def are_reads_blocked(self) -> bool:
        """Return whether answers are waiting for clients to take earlier ones."""
        return self.once.context.answer_budget.is_blocked

    def open(self, timeout: float | None, name: Principal | None) -> Deferred[OpenedSession]:
        """Open a session that belongs to the caller."""
        caller, nonce = self._writer(name, "OpenSession"), secrets.token_bytes(NONCE_BYTES)
        nonce = caller.marked(nonce) if caller else nonce
        return self._retried(
            timeout, partial(self.once.sessions.open, nonce=nonce, anywhere=True, caller=caller)
        )

    def close(self, id: bytes, timeout: float | None, name: Principal | None) -> Deferred[bool]:
        """Close a session of the caller, and fire with whether it existed."""
        if (caller := self._writer(name, "CloseSessions")) is not None:
            caller.require_own("CloseSessions", [id])
        closed = self._retried(
            timeout, partial(self.once.sessions.close, [id], caller=caller, anywhere=True)
        )
        return closed.addCallback(lambda found: found[0])


def _other_arguments(stored: Outcome) -> StaleSequence:
    """Return the refusal of a method call whose number has the outcome `stored` of another.

    The session knows only a checksum of the first call with its defaults, and not of its body.
    """
    return StaleSequence(
        f"the first command with this number was {'refused' if is_refusal(stored) else 'applied'}"
        ", and this one has not run, because its method or arguments differ. If it has the same "
        "body, the node has filled in a default that changes, such as the present time; send that "
        "value in the body. Another command needs the next number"
    )


def _only(outcomes: list[Outcome] | RaftError) -> bytes:
    """Return the encoded result of a batch of one, or raise its error."""
    if isinstance(outcomes, RaftError):
        raise outcomes
    ((code, content),) = outcomes
    if code:
        raise error_of(outcomes[0])
    return content
