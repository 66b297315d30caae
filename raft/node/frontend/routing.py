"""Decides whether a request is queued on this node, forwarded to the leader, or retried later."""

from __future__ import annotations

from functools import partial
from typing import Any

from attrs import define
from twisted.internet.defer import Deferred, fail

from raft.core import outputs as out
from raft.core.roles import Leader
from raft.errors import RaftError, Refused
from raft.interfaces import PLAIN_TERMS, ReadTerms
from raft.node.context import NodeContext, Serving
from raft.node.frontend.forwarding import Forwarder
from raft.node.frontend.local_calls import Encoder, LocalReads, LocalWrites
from raft.node.frontend.local_state import LocalState
from raft.node.frontend.retried_writes import RetriedWrites
from raft.node.frontend.retries import Retries
from raft.node.frontend.waiting_queries import WaitingQueries
from raft.node.requests.pending import PendingRequests
from raft.node.requests.reads import ReadBatch
from raft.node.requests.refusals import refusal
from raft.numbering import SessionCall


@define(eq=False, repr=False)
class Routing:
    """Routes the writes of this process, and the reads of both this process and clients."""

    context: NodeContext
    serving: Serving
    pending: PendingRequests
    forwarder: Forwarder
    writes: LocalWrites
    retried_writes: RetriedWrites
    reads: LocalReads
    retries: Retries
    local_state: LocalState
    parked: WaitingQueries | None

    # Writes.

    def write(
        self, command: object, seconds: float, session: SessionCall | None, indexed: bool
    ) -> Deferred[Any]:
        """Queue a write of this process here, or forward it; see `RaftService.write`."""
        context = self.context
        if context.settings.forward and (context.server.priorities or self.retried_writes.waiting):
            return self._write_retried(command, seconds, session, indexed)
        if self.forwarder.is_needed:
            return self.forward(command, seconds, session, indexed)
        return self.writes.write(command, seconds, indexed, session)

    def _write_retried(
        self, command: object, seconds: float, session: SessionCall | None, indexed: bool
    ) -> Deferred[Any]:
        try:
            # The caller may change `command` before the write is repeated.
            payload = self.context.replica.codec.encode(command)
        except RaftError as error:
            return fail(error)

        def send(left: float) -> Deferred[Any]:
            if self.forwarder.is_needed:
                return self.forward(payload, left, session, indexed, bytes)
            return self.writes.write(payload, left, indexed, session, bytes)

        return self.retried_writes.write(send, seconds)

    def forward(
        self,
        command: object,
        seconds: float,
        session: SessionCall | None,
        indexed: bool,
        encode: Encoder | None = None,
    ) -> Deferred[Any]:
        """Pass a write of this process to the leader."""
        return self.writes.forward(
            command,
            lambda payload, answer: self.forwarder.write_batch(
                [payload], seconds, answer, indexed, session
            ),
            encode,
        )

    def has_answered(self) -> bool:
        """Return whether no write is in flight that could still get its result.

        A node that follows no leader and is not the only voter always returns True, because waiting
        would not help its writes.
        """
        server = self.context.server
        if not self.forwarder.follows and server.configuration.voters != {self.context.id}:
            return True
        is_running = self.pending.stage is not None and self.pending.stage.is_working
        return not (self.pending.writes.appended or is_running) and self.forwarder.is_idle

    # Reads.

    def read(self, query: object, seconds: float, terms: ReadTerms, indexed: bool) -> Deferred[Any]:
        """Queue a read of this process; see `RaftService.read`."""
        context = self.context
        retries = self.retries if context.settings.forward and context.server.priorities else None
        deadline = context.clock() + seconds
        return self.reads.read(query, deadline, self.read_batch, terms, indexed, retries)

    def retry_read(
        self,
        query: object,
        seconds: float,
        consistency: str,
        min_index: int,
        max_age: float | None,
        indexed: bool,
    ) -> Deferred[Any]:
        """Like `read`, but retry during an election, and let a follower ask for a read index."""
        attempt = partial(self._attempt_read, query, consistency, min_index, max_age, indexed)
        return self.retries.retried(attempt, seconds)

    def _attempt_read(
        self,
        query: object,
        consistency: str,
        min_index: int,
        max_age: float | None,
        indexed: bool,
        left: float,
    ) -> Deferred[Any]:
        if consistency in ("", "lease") and self.forwarder.follows:
            consistency = "linearizable"
        # `ReadTerms` must get to refuse False and 0.0, which equal 0.
        is_plain = (consistency, min_index, max_age) == ("", 0, None) and type(min_index) is int
        try:
            terms = PLAIN_TERMS if is_plain else ReadTerms(consistency, min_index, max_age)
            # The node may have stopped since the last attempt.
            left = self.serving.seconds_of(left)
        except RaftError as error:
            return fail(error)
        return self.read(query, left, terms, indexed)

    def park(self, batch: ReadBatch) -> None:
        """Accept an encoded query that waits until the state machine has an answer.

        The batch is refused at once if the node is not serving, or if the state machine does not
        support waiting queries.
        """
        if not self.serving.is_on:
            batch.finish(self.serving.refusal())
        elif self.parked is None:
            batch.finish(Refused("the state machine does not provide IWaitingStateMachine"))
        else:
            self.parked.take(batch)

    def read_batch(self, batch: ReadBatch) -> None:
        """Queue encoded queries, or refuse them if they need the leader and this node is not it.

        With the setting `forward`, any node accepts them.
        """
        context = self.context
        leads = type(context.server.state) is Leader
        if batch.terms.is_local and (error := self.local_state.refusal(batch)) is not None:
            batch.finish(error)
        elif leads or context.settings.forward or batch.terms.on_any_node:
            self.pending.read(batch)
        else:
            batch.finish(refusal(context, out.Refusal.NOT_LEADER))
