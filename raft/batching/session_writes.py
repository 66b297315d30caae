"""The client's queue for exactly-once writes, which resends commands until they are answered.

A command gets a sequence number in the client's session when it is first sent. The cluster
recognizes a resent command by that number, so a retry is safe even if the first attempt was applied
[RULES S7]. The numbers follow the order of the calls, so the leader can keep that order even if
messages are lost [S9]. The queue uses one node at a time: when the leader changes, it resends all
unanswered batches to the new leader, in order.

This module only schedules. The rules of a session are in `raft/transport/client/session_rules.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.batching.batches import BatchLink, RequestBatch, answer_all, deliver_all
from raft.batching.request_queues import Hooks, WriteQueue
from raft.errors import OutcomeUnknown, RaftError, SessionExpired, Timeout
from raft.transport.client.boxes import Results
from raft.transport.client.retry_rules import outcome
from raft.transport.client.session_rules import ClientSession, is_partial, verdict

LATE_SHARE: Final = 0.1
"""A batch is not retried after a node's `Timeout` if less than this share of its time is left."""

ENDED: Final = "the session ended before there was an answer"


class SessionWriteQueue(WriteQueue):
    """A queue that writes each command exactly once, and opens a new session when one ends.

    Attributes:
        client_session: the current session, or None until one is open.
        answered_at: when a command was last answered, on the owner's clock.
        wants_session: whether a caller is waiting for a session without having a command.
    """

    def __init__(self, limit_bytes: int, hooks: Hooks, open_session: Callable[[Any], None]):
        """Create the queue. It calls `open_session` with a link until there is a session."""
        super().__init__(limit_bytes, hooks)
        self.client_session: ClientSession | None = None
        self.answered_at = 0.0
        self.wants_session = False
        self._open_session = open_session
        self._used: BatchLink | None = None
        self._is_refusal_reported = False

    @property
    def wanted(self) -> bool:
        """Whether a command or a caller is waiting for a connection."""
        return (self.wants_session and self.client_session is None) or super().wanted

    @property
    def is_idle(self) -> bool:
        """Whether every command is answered."""
        return not (self.sent or self.returned or super().wanted)

    @property
    def repeats(self) -> bool:
        """Whether the application may have sent the waiting commands before its restart."""
        return self.client_session is not None and self.client_session.in_doubt

    @property
    def has_unnumbered(self) -> bool:
        """Whether any waiting command has no sequence number yet."""
        return any(batch.requests for batch in self.waiting)

    def send(self, link: BatchLink) -> None:
        """Resend the batches that await a retry, then send new ones, as the session allows.

        If there is no session, one is requested instead. If `link` is not the one that was used
        last, the batches in flight are cancelled and resent on it.
        """
        self._is_refusal_reported = False
        self._settle()
        client_session = self.client_session
        if client_session is None:
            if self.wanted:
                self._open_session(link)
        elif not client_session.ended:
            if link is not self._used:
                self._recall(link)
                self._used = link
            if not self.returned or self._send_again(link, client_session):
                self._send_new(link, client_session)

    def _recall(self, link: BatchLink) -> None:
        """Cancel the batches in flight on other links, so that they are resent first on `link`."""
        for batch in list(self.sent.values()):
            if batch.link is not link and batch.request is not None:
                batch.request.cancel()

    def _send_again(self, link: BatchLink, client_session: ClientSession) -> bool:
        """Resend the batches that await a retry, in order; return whether all were sent."""
        for batch in self._in_order():
            if self.returned.get(batch.number) is not batch:
                # A callback has already finished this batch.
                continue
            now = self._seconds()
            if now >= batch.deadline:
                del self.returned[batch.number]
                self._time_out(batch, batch.in_doubt)
                continue
            if all(request.called for request in batch.requests) and (
                batch.sequence <= client_session.numbering.low_mark
            ):
                del self.returned[batch.number]
                self._drop(batch)
                batch.take()
                continue
            if not link.usable or not client_session.may_send(batch.sequence):
                return False
            del self.returned[batch.number]
            self._put(link, batch, now)
            if batch.number in self.returned:
                # The batch was refused immediately, and no later batch may overtake it.
                return False
        return not self.returned

    def _send_new(self, link: BatchLink, client_session: ClientSession) -> None:
        waiting = self.waiting
        while waiting and link.usable and not self.returned:
            batch = waiting[0]
            if batch.done or not batch.requests:
                waiting.popleft()
                batch.take()
                continue
            now = self._seconds()
            if not client_session.in_doubt and self._is_too_late(batch, now):
                waiting.popleft()
                self._time_out(batch, sent=False)
                continue
            if self.window.is_full or not client_session.may_send(
                client_session.numbering.next_sequence
            ):
                return
            count = client_session.fitting(len(batch.requests))
            if not count:
                return
            if count < len(batch.requests):
                waiting[0] = self._hooks.split(batch, count)
            else:
                waiting.popleft()
            # Commands that may have been sent before a restart are in doubt at once.
            batch.in_doubt = client_session.in_doubt
            if client_session.in_doubt and (
                now >= batch.deadline or all(request.called for request in batch.requests)
            ):
                # Use up its numbers, which it may have had before the restart, so that no other
                # command gets them.
                batch.sequence = client_session.call(batch.sequence, len(batch.requests)).sequence
                self._time_out(batch, sent=True)
                continue
            self._put(link, batch, now)

    def _may_pass(self, batch: RequestBatch, link: BatchLink) -> bool:
        """Return whether a waiting batch may be sent unchanged. `send` handles the others."""
        client_session = self.client_session
        if (
            client_session is None
            or client_session.ended  # `send` opens another session first.
            or client_session.in_doubt  # After a restart, one answer must show where it stands.
            or link is not self._used  # Earlier batches must first be resent on the new link.
        ):
            return False
        count = len(batch.requests)
        return (
            count > 0
            and client_session.may_send(client_session.numbering.next_sequence)
            and client_session.fitting(count) == count
        )

    def _in_order(self) -> list[RequestBatch]:
        return sorted(self.returned.values(), key=lambda batch: batch.sequence)

    def _settle(self) -> None:
        """Once an ended session has nothing in flight, deal with its batches that await a retry.

        Those that may have been applied fail with `OutcomeUnknown`. The others are queued again,
        for the next session.
        """
        client_session = self.client_session
        if client_session is None or not client_session.ended or self.sent:
            return
        self.client_session = None
        came_back = self._in_order()
        self.returned.clear()
        lost = [batch for batch in came_back if not client_session.may_renumber(batch.in_doubt)]
        for batch in reversed([batch for batch in came_back if batch not in lost]):
            batch.sequence = 0
            batch.keep([at for at, request in enumerate(batch.requests) if not request.called])
            self.waiting.appendleft(batch)
        for batch in lost:
            answer_all(batch.take(), OutcomeUnknown(ENDED))

    # -- Sessions --------------------------------------------------------------------------

    def begin(self, client_session: ClientSession) -> None:
        """Use `client_session` for all further commands."""
        self.client_session = client_session
        self.answered_at = self._seconds()
        self.wants_session = False
        self._hooks.wake()

    def end_session(self) -> None:
        """Mark the current session as ended, so that a new one is opened.

        If the application may be repeating commands from before its restart, the waiting commands
        fail with `OutcomeUnknown`.
        """
        client_session = self.client_session
        if client_session is None:
            return
        client_session.ended = True
        self._hooks.wake()
        if client_session.in_doubt:
            # Commands that are repeated after a restart may have been applied before it.
            client_session.in_doubt = False
            self.refuse_all(OutcomeUnknown(ENDED))

    def refuse_all(self, error: BaseException) -> None:
        """Fail all commands that are waiting to be sent for the first time."""
        waiting = list(self.waiting)
        self.open = None
        self.waiting.clear()
        self.wants_session = False
        for batch in waiting:
            answer_all(batch.take(), error)

    def fail_unsent(self, error: RaftError) -> None:
        """Fail all commands that are not in flight, because no retry can succeed."""
        for batch in self._in_order():
            if self.returned.pop(batch.number, None) is not None:
                self._end(batch, outcome(error, batch.in_doubt))
        self.refuse_all(error)

    # -- Answers ---------------------------------------------------------------------------

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        client_session = self.client_session
        if client_session is None:
            raise ValueError("there is no session in which to send the batch; this is a bug")
        call = client_session.call(batch.sequence, len(batch.requests))
        batch.sequence = call.sequence
        return link.connection.write_batch(
            batch.payloads, timeout_ms, batch.options is not None, call
        )

    def _answered(self, results: Results, batch: RequestBatch, link: BatchLink) -> None:
        now = self.answered_at = self._seconds()
        link.answered(now)
        if batch.done:
            return
        self._arrived(batch, results, now)
        batch.request = None
        batch.link = None
        if len(results) != len(batch.requests):
            batch.in_doubt = True
            count = f"{len(results)} results for {len(batch.requests)} commands"
            self._return(batch, OutcomeUnknown(f"the node answered {count}"), link)
        else:
            failed = [at for at, result in enumerate(results) if isinstance(result, RaftError)]
            if failed:
                failed = self._open_positions(batch, results, failed)
            if failed:
                self._deliver_part(batch, results, failed, link)
            else:
                deliver_all(*self._taken(batch, results, failed))
        client_session = self.client_session
        if client_session is not None and client_session.in_doubt and self.is_idle:
            client_session.in_doubt = False
        self._released()

    def _open_positions(
        self, batch: RequestBatch, results: Results, failed: list[int]
    ) -> list[int]:
        """Return the positions in `failed` that stay open, and give the others their outcomes."""
        positions, was_in_doubt = list[int](), batch.in_doubt
        for position in failed:
            found = verdict(results[position], was_in_doubt)
            if found.has_ended:
                # Its outcome is decided in `_settle`, once the session has nothing in flight.
                self.end_session()
            if found.has_ended or found.error is None:
                positions.append(position)
                batch.in_doubt |= found.in_doubt
            else:
                results[position] = found.error
        return positions

    def _deliver_part(
        self, batch: RequestBatch, answer: Results, positions: list[int], link: BatchLink
    ) -> None:
        """Answer all requests except those at `positions`, which are resent.

        Answered requests between them stay in the batch, because its numbers must be consecutive.
        """
        error = answer[positions[0]]
        results = self._stated(batch.options, answer) if batch.options is not None else answer
        again = set(positions)
        answered = [at for at in range(len(results)) if at not in again]
        requests = [batch.requests[at] for at in answered]
        if answered:
            self._hooks.delivered()
        if any(not batch.requests[at].called for at in positions):
            self._trim(batch, positions[0], positions[-1] + 1)
            self._return(batch, error, link, stays=is_partial(bool(answered), error))
        else:
            # All requests that would be resent have been cancelled.
            self._drop(batch)
            batch.take()
        deliver_all(requests, [results[at] for at in answered])

    def _trim(self, batch: RequestBatch, begin: int, end: int) -> None:
        """Keep the requests [begin, end), and count the numbers of the others as answered."""
        if self.client_session is not None:
            numbering, sequence = self.client_session.numbering, batch.sequence
            if begin:
                numbering.answered(sequence, begin)
            if end < len(batch.requests):
                numbering.answered(sequence + end, len(batch.requests) - end)
        batch.keep(list(range(begin, end)))
        batch.sequence += begin

    def _failed(self, failure: Failure, batch: RequestBatch, link: BatchLink) -> None:
        error: BaseException = failure.value  # type: ignore[assignment]
        link.failed(failure, self._seconds())
        if batch.done:
            return
        self._came_back(batch, error)
        batch.request = None
        batch.link = None
        found = verdict(error, batch.in_doubt)
        if found.has_ended:
            self.end_session()
        if found.error is not None and not found.has_ended:
            self._end(batch, found.error)
        else:
            batch.in_doubt = found.in_doubt
            lost = OutcomeUnknown("the connection was given up before the command was answered")
            known = error if isinstance(error, RaftError) else lost
            self._return(batch, known, link)
        self._released()

    def _return(
        self, batch: RequestBatch, error: RaftError, link: BatchLink, stays: bool = False
    ) -> None:
        batch.error = error
        if self.closed:
            answer_all(batch.take(), self._cut_off(error) if batch.in_doubt else error)
            return
        left = batch.deadline - self._seconds()
        if isinstance(error, Timeout) and left <= LATE_SHARE * batch.timeout_seconds:
            self._time_out(batch, batch.in_doubt)
            return
        self.returned[batch.number] = batch
        # Report only the first refusal, because the link's other batches fail for the same reason.
        if not (self._is_refusal_reported or stays or isinstance(error, SessionExpired)):
            self._is_refusal_reported = True
            self._hooks.refused(error, link)

    def _end(self, batch: RequestBatch, error: BaseException) -> None:
        self._drop(batch)
        answer_all(batch.take(), error)

    def _drop(self, batch: RequestBatch) -> None:
        if batch.sequence and self.client_session is not None:
            self.client_session.dropped(batch.sequence, len(batch.requests))

    def expire(self, batch: RequestBatch) -> None:
        """Fail an overdue batch. One that may predate a restart stays queued to get its numbers."""
        if not self.repeats or batch.sequence:
            super().expire(batch)
            return
        if batch is self.open:
            self.open = None
        answer_all(batch.requests, self._too_late_for(batch, sent=True))

    def _time_out(self, batch: RequestBatch, sent: bool) -> None:
        self._drop(batch)
        super()._time_out(batch, sent)

    def _finished(self, batch: RequestBatch) -> None:
        client_session = self.client_session
        if client_session is not None and batch.sequence:
            client_session.numbering.answered(batch.sequence, len(batch.requests))

    def _released(self) -> None:
        """Schedule a `send` for batches that waited for the window or for an earlier command."""
        client_session = self.client_session
        # An ended session is settled and replaced in `send` too, once nothing is in flight.
        if self.returned or self.waiting or (client_session is not None and client_session.ended):
            self._hooks.wake()
