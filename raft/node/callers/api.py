"""The part of a node's Deferred API that writes and reads: what each call promises."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, fail

from raft.core import outputs as out
from raft.errors import RaftError, Refused
from raft.interfaces import Indexed, ReadTerms
from raft.node.callers.forwarding import Forwarder
from raft.node.callers.local_calls import LocalReads, LocalWrites
from raft.node.callers.write_once import WriteOnce
from raft.node.context import NodeContext, Serving
from raft.node.parked_queries import ParkedQueries
from raft.node.requests.pending import PendingRequests
from raft.node.requests.reads import ReadBatch
from raft.node.requests.refusals import refusal
from raft.numbering import SessionCall


class RequestCalls:
    """Writes and reads, from within the node's process."""

    clock: Callable[[], float]
    context: NodeContext
    serving: Serving
    pending: PendingRequests
    writes: LocalWrites
    reads: LocalReads
    forwarder: Forwarder
    parked: ParkedQueries | None = None
    _once: WriteOnce

    @property
    def serves(self) -> bool:
        """Whether it runs, and has not failed."""
        return self.serving.is_on

    def not_running(self) -> RaftError:
        """Return why nothing is served."""
        return self.serving.refusal()

    def write(
        self,
        command: object,
        timeout: float | None = None,
        *,
        session: SessionCall | None = None,
    ) -> Deferred[Any]:
        """Replicate and apply `command`; fires with the machine's result.

        It has then been saved by a majority and applied here. Writes are appended in the
        order of the calls. Cancelling before the end of this reactor turn is definite:
        nothing is appended. Later, or if this node passes it on, the outcome is unknown,
        and cancelling undoes nothing; in a session the number of what was cancelled counts as
        answered.

        Args:
            command: what the machine understands.
            timeout: in seconds, 3 by default.
            session: the command's number in a session (`open_session`): written again with
                the same one, here or on another node, it takes effect once, and every copy has
                the same result.

        Raises:
            NotLeader, ElectionInProgress, Overloaded, StorageFull, NotAppended: definitely
                not applied by this call.
            Timeout: `appended` says whether the outcome is unknown.
            OutcomeUnknown: the leadership was lost after the append. `StaleSequence` and
                `ResultDropped` are the kinds of it that sessions know.
            SessionExpired: the session has ended; not applied, if this was the first try.
            CommandError, CommandFailed, BadCommand, CommandTooLarge: refused.
        """
        return self._write(command, timeout, session, False)

    def write_indexed(
        self,
        command: object,
        timeout: float | None = None,
        *,
        session: SessionCall | None = None,
    ) -> Deferred[Indexed]:
        """Do as `write` does; fires with the result and the index of its entry in the log.

        A read with that as `min_index`, on any server, sees the write.
        """
        return self._write(command, timeout, session, True)

    def _write(
        self, command: object, timeout: float | None, session: SessionCall | None, indexed: bool
    ) -> Deferred[Any]:
        try:
            seconds = self.serving.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        if self.forwarder.is_needed:
            return self._forward(command, seconds, session, indexed)
        return self.writes.write(command, seconds, indexed, session)

    def checked_seconds(self, timeout: float | None) -> float:
        """Return the time that a call may take; raise if there can be none."""
        return self.serving.seconds_of(timeout)

    def _forward(
        self, command: object, seconds: float, session: SessionCall | None, indexed: bool
    ) -> Deferred[Any]:
        return self.writes.forward(
            command,
            lambda payload, answer: self.forwarder.write_batch(
                [payload], seconds, answer, indexed, session
            ),
            indexed,
        )

    @property
    def forwards(self) -> bool:
        """Whether writes go on to the leader: set so, and another server leads."""
        return self.forwarder.is_needed

    def write_once(self, command: object, timeout: float | None = None) -> Deferred[Any]:
        """Apply `command` once, whatever happens to leaders and answers; fires with its result.

        It is written again until there is an answer or its time is over, within a session that this
        node opens for all of these writes. They are applied in the order of the calls, unless the
        session ends meanwhile, after an hour without a write. A node that does not lead passes them
        on, whether or not it is set to `forward`: all members need client addresses for that.

        Args:
            command: what the machine understands.
            timeout: in seconds, for all tries together; that of `write` by default.

        Raises:
            Timeout: `appended` says whether the outcome is unknown.
            OutcomeUnknown: the session ended, this node stopped, or the call was cancelled,
                before there was an answer.
            NotLeader: another node leads, which has no client address.
            NodeStopped, NodeFailed: this node does not run; definitely not applied.
            CommandError, CommandFailed, BadCommand, CommandTooLarge: refused.
        """
        return self.serving.call(timeout, lambda seconds: self._once.write(command, seconds))

    def write_anywhere(
        self, command: object, seconds: float, session: SessionCall
    ) -> Deferred[Any]:
        """Write here, or pass it on to the leader that is known, whatever the settings say."""
        if self.forwarder.follows:
            return self._forward(command, seconds, session, False)
        return self.write(command, seconds, session=session)

    def read(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
        retry: bool = False,
    ) -> Deferred[Any]:
        """Answer `query` from applied state that is as current as `consistency` says.

        Always safe to retry. Without `consistency` it is `linearizable`, and a follower
        answers `NotLeader`, unless it is set to forward.

        Args:
            query: what the machine understands.
            timeout: in seconds, 3 by default.
            consistency: `linearizable` sees every write that was answered before this call,
                by any node; a follower or learner asks the leader how far it must be, and
                answers itself. `lease` is the same without asking anyone, on a leader whose
                lease is valid (`Options.clock_drift_bound` is set); elsewhere it is as none.
                `local` is whatever this node has applied. `bounded` is `local` if that is
                no older than `max_age`; till then it waits.
            min_index: wait until this entry is applied here: what `write_indexed` or
                `read_indexed` told, by whichever node.
            max_age: in seconds, for `bounded`.
            retry: wait through an election, until `timeout`. A follower then answers a read
                without `consistency` too.

        Raises:
            NotLeader, ElectionInProgress, Overloaded: try again, elsewhere or later.
            Timeout: there was no answer in time, or no state that is new enough.
            CommandError, CommandFailed, BadCommand, CommandTooLarge: refused.
        """
        read = self._retry_read if retry else self._read
        return read(query, timeout, consistency, min_index, max_age, False)

    def read_indexed(
        self,
        query: object,
        timeout: float | None = None,
        *,
        consistency: str = "",
        min_index: int = 0,
        max_age: float | None = None,
        retry: bool = False,
    ) -> Deferred[Indexed]:
        """Do as `read` does; fires with the answer, and the index and age of its state."""
        read = self._retry_read if retry else self._read
        return read(query, timeout, consistency, min_index, max_age, True)

    def _retry_read(
        self, query: object, timeout: float | None, consistency: str, *terms: Any
    ) -> Deferred[Any]:
        def read(seconds: float) -> Deferred[Any]:
            is_for_leader = consistency in ("", "lease") and self.forwarder.follows
            return self._read(
                query, seconds, "linearizable" if is_for_leader else consistency, *terms
            )

        return self.serving.call(timeout, lambda left: self._once.retries.retried(read, left))

    def _read(
        self,
        query: object,
        timeout: float | None,
        consistency: str,
        min_index: int,
        max_age: float | None,
        indexed: bool,
    ) -> Deferred[Any]:
        try:
            terms = ReadTerms(consistency, min_index, max_age)
            deadline = self.clock() + self.serving.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        return self.reads.read(query, deadline, self.read_batch, terms, indexed)

    def wait(self, query: object, timeout: float = 10.0, *, min_index: int = 0) -> Deferred[Any]:
        """Answer `query` from this node's state, once an `IWaitingStateMachine` has an answer.

        After `timeout` seconds, 60 at most, it fires with the answer as it is then.

        Raises:
            ElectionInProgress: this node has no news from a leader, and may miss the change.
            Overloaded: too many queries wait.
            Timeout: entry `min_index` was not applied in time.
            Refused: and its leaves; also if the machine has no queries that wait.
        """
        try:
            terms = ReadTerms("local", min_index)
            deadline = self.clock() + self.serving.seconds_of(timeout)
        except RaftError as error:
            return fail(error)
        return self.reads.read(query, deadline, self.park, terms)

    def park(self, batch: ReadBatch) -> None:
        """Take an encoded query that waits; the clients' door uses it too."""
        if not self.serves:
            batch.finish(self.not_running())
        elif self.parked is None:
            batch.finish(Refused("the state machine does not provide IWaitingStateMachine"))
        else:
            self.parked.take(batch)

    def read_batch(self, batch: ReadBatch) -> None:
        """Take encoded queries; the clients' door uses it too."""
        context = self.context
        leads = context.server.role is out.Role.LEADER
        if leads or context.settings.forward or batch.terms.on_any_node:
            self.pending.read(batch)
        else:
            batch.finish(refusal(context.server, out.Refusal.NOT_LEADER))
