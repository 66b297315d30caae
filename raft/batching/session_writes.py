"""Writes within a session: numbered when they are first sent, and sent until they are answered.

A batch has consecutive numbers, the batches in the order of issue, so that the cluster can
append them in that order even if boxes and connections are lost [RULES S9]. A box that is
refused, or whose answer is lost, is sent again as it is, to the present leader [S7]. Only one node
is asked at a time: all writes go to a new leader in order, and those under way to the old one count
as lost.

An expired or cancelled command counts as answered. If an earlier number is still open, it leaves a
*hole*, past which the cluster takes nothing. So nothing is sent past it until the low mark has
passed it, which it does when the earlier ones are answered.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable
from typing import Any, Final

from attrs import define, field
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from raft.batching.batches import (
    BatchLink,
    RequestBatch,
    answer_all,
    tell_all,
)
from raft.batching.request_queues import Hooks, WriteQueue
from raft.errors import OutcomeUnknown, RaftError, SessionExpired, Timeout
from raft.numbering import Numbering, SessionCall
from raft.transport.client.boxes import Results
from raft.transport.client.retry_rules import Meaning, final_error, meaning, outcome

LATE_SHARE: Final = 0.1
"""A node that says "too late" with less than this share of the time left is not asked again."""

PART: Final = 4
"""If the window has less room than this part of it, a batch that does not fit waits.

Otherwise a full window would be filled with ever smaller boxes.
"""

ENDED: Final = "the session ended before there was an answer"


@define(eq=False)
class ClientSession:
    """The client's account of one session.

    Attributes:
        resumed: it was opened before the application's restart, which may have sent
            anything: a command that finds the session gone may have been applied then.
        in_doubt: nothing was answered since the restart, so that the present commands may be
            those that were sent before it.
        ended: the cluster has said that it is gone.
    """

    numbering: Numbering
    resumed: bool = False
    in_doubt: bool = False
    ended: bool = False
    _holes: list[int] = field(factory=list, init=False)
    """Numbers that were dropped above the low mark; each the first of its batch, in order."""

    def call(self, batch: RequestBatch) -> SessionCall:
        """Return the place of `batch` in the session, with numbers if it has none."""
        numbering = self.numbering
        if batch.sequence:
            return SessionCall(numbering.opened.id, batch.sequence, numbering.low_mark)
        call = numbering.next(len(batch.requests))
        batch.sequence = call.sequence
        return call

    def answered(self, batch: RequestBatch) -> None:
        """Count the numbers of `batch` as answered."""
        if batch.sequence:
            self.numbering.answered(batch.sequence, len(batch.requests))

    def dropped(self, batch: RequestBatch) -> None:
        """Count the numbers as answered though they may never reach the log."""
        self.answered(batch)
        if batch.sequence > self.numbering.low_mark:
            insort(self._holes, batch.sequence)

    def may_send(self, sequence: int) -> bool:
        """Tell whether no number below `sequence` is missing."""
        holes = self._holes
        while holes and holes[0] < self.numbering.low_mark:
            holes.pop(0)
        return not holes or sequence < holes[0]

    def fitting(self, count: int) -> int:
        """Return how many of `count` new commands may be sent."""
        room = self.numbering.room
        if count <= room:
            return count
        return room if room * PART >= self.numbering.opened.results else 0


class SessionWriteQueue(WriteQueue):
    """Commands of one session after the other; exactly once each, or a stated outcome.

    Attributes:
        account: of the session; None before it is open.
        answered_at: when a command was last answered, in the client's seconds.
        wants_session: whether a caller waits for a session without a command.
    """

    def __init__(self, limit_bytes: int, hooks: Hooks, open_session: Callable[[Any], None]):
        """`open_session` is called with a link, again and again until there is a session."""
        super().__init__(limit_bytes, hooks)
        self.client_session: ClientSession | None = None
        self.answered_at = 0.0
        self.wants_session = False
        self._open_session = open_session
        self._used: BatchLink | None = None
        self._is_told = False

    @property
    def wanted(self) -> bool:
        """Whether a command or a caller waits for a connection."""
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
        """Whether commands wait that have no number yet."""
        return any(batch.requests for batch in self.waiting)

    def send(self, link: BatchLink) -> None:
        """Send returned batches and then waiting ones, if order and the session allow."""
        self._is_told = False
        self._settle()
        client_session = self.client_session
        if client_session is None:
            if self.wanted:
                self._open_session(link)
        elif not client_session.ended:
            if link is not self._used:
                self._recall(link)
                self._used = link
            if self._send_again(link, client_session):
                self._send_new(link, client_session)

    def _recall(self, link: BatchLink) -> None:
        """Give up batches that are under way elsewhere: they go to `link`, before later ones."""
        for batch in list(self.sent.values()):
            if batch.link is not link and batch.request is not None:
                batch.request.cancel()

    def _send_again(self, link: BatchLink, client_session: ClientSession) -> bool:
        """Send returned batches, in the order of their numbers; tell whether all were sent."""
        for batch in self._in_order():
            if self.returned.get(batch.number) is not batch:
                # A callback has ended it meanwhile.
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
                # Refused at once: nothing may pass it.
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
                # It has the number from before the restart: no other command may get that.
                client_session.call(batch)
                self._time_out(batch, sent=True)
                continue
            self._put(link, batch, now)

    def _may_pass(self, batch: RequestBatch, link: BatchLink) -> bool:
        """Tell whether a waiting batch may be sent as it is: the others are for `send`."""
        client_session = self.client_session
        if (
            client_session is None
            or client_session.ended
            or client_session.in_doubt
            or link is not self._used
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
        """After the end of a session, go on with a new one once nothing is under way."""
        client_session = self.client_session
        if client_session is None or not client_session.ended or self.sent:
            return
        self.client_session = None
        came_back = self._in_order()
        self.returned.clear()
        lost = [batch for batch in came_back if batch.in_doubt or client_session.resumed]
        for batch in reversed([batch for batch in came_back if batch not in lost]):
            batch.sequence = 0
            batch.keep([at for at, request in enumerate(batch.requests) if not request.called])
            self.waiting.appendleft(batch)
        for batch in lost:
            answer_all(batch.take(), OutcomeUnknown(ENDED))

    # -- Sessions --------------------------------------------------------------------------

    def begin(self, client_session: ClientSession) -> None:
        """Use a session from now on."""
        self.client_session = client_session
        self.answered_at = self._seconds()
        self.wants_session = False
        self._hooks.wake()

    def end_session(self) -> None:
        """Go on with a new session: the present one is gone."""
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
        """End all commands that wait for a session."""
        waiting, self.open = list(self.waiting), None
        self.waiting.clear()
        self.wants_session = False
        for batch in waiting:
            answer_all(batch.take(), error)

    def fail_unsent(self, error: RaftError) -> None:
        """End all commands that are not in flight, because no retry can succeed."""
        for batch in self._in_order():
            if self.returned.pop(batch.number, None) is not None:
                self._end(batch, outcome(error, batch.in_doubt))
        self.refuse_all(error)

    # -- Answers ---------------------------------------------------------------------------

    def _ask(self, link: BatchLink, batch: RequestBatch, timeout_ms: int) -> Deferred[Results]:
        client_session = self.client_session
        if client_session is None:
            raise ValueError("there is no session")
        return link.connection.write_batch(
            batch.payloads, timeout_ms, batch.options is not None, client_session.call(batch)
        )

    def _answered(self, results: Results, batch: RequestBatch, link: BatchLink) -> None:
        now = self.answered_at = self._seconds()
        link.answered(now)
        if batch.done:
            return
        self._arrived(batch, results, now)
        batch.request = batch.link = None
        if len(results) != len(batch.requests):
            batch.in_doubt = True
            count = f"{len(results)} results for {len(batch.requests)} commands"
            self._return(batch, OutcomeUnknown(f"the node answered {count}"), link)
        else:
            failed = [at for at, result in enumerate(results) if isinstance(result, RaftError)]
            if failed:
                failed = self._open_places(batch, results, failed)
            if failed:
                self._deliver_part(batch, results, failed, link)
            else:
                tell_all(*self._taken(batch, results, failed))
        client_session = self.client_session
        if client_session is not None and client_session.in_doubt and self.is_idle:
            client_session.in_doubt = False
        self._released()

    def _open_places(self, batch: RequestBatch, results: Results, failed: list[int]) -> list[int]:
        """Return those places of `failed` that have no answer yet."""
        places: list[int] = []
        for place in failed:
            what = meaning(results[place])
            if what is Meaning.ENDED:
                # Its outcome is decided once all of the session is answered.
                self.end_session()
            if what is not Meaning.FINAL:
                places.append(place)
                batch.in_doubt = batch.in_doubt or what is Meaning.DOUBT
        return places

    def _deliver_part(
        self, batch: RequestBatch, answer: Results, places: list[int], link: BatchLink
    ) -> None:
        """Answer all but the requests at `places`; these are sent again.

        Answered requests between them stay: their numbers must not be missing.
        """
        error = answer[places[0]]
        results = self._stated(batch.options, answer) if batch.options is not None else answer
        again = set(places)
        told = [at for at in range(len(results)) if at not in again]
        requests = [batch.requests[at] for at in told]
        if told:
            self._hooks.delivered()
        if any(not batch.requests[at].called for at in places):
            self._trim(batch, places[0], places[-1] + 1)
            # After some results, the same node is asked for those that its answer had no room for.
            self._return(batch, error, link, stays=bool(told) and type(error) is OutcomeUnknown)
        else:
            # All others are cancelled.
            self._drop(batch)
            batch.take()
        tell_all(requests, [results[at] for at in told])

    def _trim(self, batch: RequestBatch, begin: int, end: int) -> None:
        """Keep the requests from `begin` to `end`; the numbers of the others are answered."""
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
        batch.request = batch.link = None
        what = meaning(error)
        if what is Meaning.ENDED:
            self.end_session()
        if what is Meaning.FINAL and isinstance(error, RaftError):
            self._end(batch, final_error(error, batch.in_doubt) or error)
        else:
            batch.in_doubt = batch.in_doubt or what is Meaning.DOUBT
            lost = OutcomeUnknown("its connection was given up")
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
        # The other batches of a link that refuses get the same error, or one about the first.
        if not (self._is_told or stays or isinstance(error, SessionExpired)):
            self._is_told = True
            self._hooks.refused(error, link)

    def _end(self, batch: RequestBatch, error: BaseException) -> None:
        self._drop(batch)
        answer_all(batch.take(), error)

    def _drop(self, batch: RequestBatch) -> None:
        if batch.sequence and self.client_session is not None:
            self.client_session.dropped(batch)

    def expire(self, batch: RequestBatch) -> None:
        """End a batch whose deadline has passed; one that repeats keeps its place and number."""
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
        if client_session is not None:
            client_session.answered(batch)

    def _released(self) -> None:
        """Send batches that waited for room, or for an earlier command."""
        client_session = self.client_session
        if self.returned or self.waiting or (client_session is not None and client_session.ended):
            self._hooks.wake()
