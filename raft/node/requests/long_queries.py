"""Queries that run in other threads, each batch on a read view (`ILongQueryStateMachine`).

A view is opened in the turn in which the batch's read index is applied and its quick queries are
answered. So all of its answers are from one state, which is as current as that of any other read.
A batch that finds all threads busy waits without a view, and is checked anew when its turn comes.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from functools import partial
from typing import Any, Final

from attrs import Factory, define
from twisted.internet.threads import deferToThreadPool

from raft.errors import CommandError, NodeStopped, NotAppended, RaftError, Timeout
from raft.interfaces import IReadView, Value
from raft.node.context import NodeContext
from raft.node.requests.answers import Answered, Outcome
from raft.node.requests.reads import ReadBatch, Reads
from raft.replica.error_facts import encoded_error
from raft.replica.replica import ANSWERS_BYTES, LATER, LONG

SLICE_SECONDS: Final = 0.02
"""A thread hands over the answers that it has found after this time, so that few are in memory."""

LOOK_SECONDS: Final = 0.25
"""The interval at which running queries are checked for callers that have gone."""

TOO_LONG: Final = encoded_error(
    CommandError("too-long", "the query did not end within its timeout")
)
"""Not a `Timeout`: clients would let the next node do the same work again."""


@define(eq=False)
class _Job:
    """A batch with its view. A thread takes from `queries` and adds to `found`, by position."""

    batch: ReadBatch
    view: IReadView
    results: list[Outcome]
    queries: deque[tuple[int, Value]]
    found: deque[tuple[int, Value | BaseException]] = Factory(deque)
    size_bytes: int = 0


@define(eq=False)
class LongQueries:
    """The long queries of one node: a bounded number of batches run, the others wait in order."""

    context: NodeContext
    reads: Reads
    _waiting: OrderedDict[ReadBatch, None] = Factory(OrderedDict)
    _admitted: dict[ReadBatch, None] = Factory(dict)
    """Batches whose turn has come; a thread is reserved for each."""
    _running: dict[ReadBatch, _Job] = Factory(dict)
    """A job stays until its thread has returned, even if the batch was answered before."""
    _is_draining: bool = False
    """The machine gives no further view before those that are open are closed."""
    _looking: Any = None

    def take(self, batch: ReadBatch, results: list[Outcome]) -> None:
        """Answer `batch`, whose `results` are of the present state but for those that are LONG."""
        parts = self.reads.split(batch)
        if parts == [batch]:
            self._take(batch, results)
            return
        for part, result in zip(parts, results, strict=True):
            if result is LONG:
                self._take(part, [result])
            else:
                self.reads.answers.put(part, [result])

    def stop(self) -> None:
        """Answer everybody, and interrupt what runs."""
        if self._looking is not None:
            self._looking.cancel()
            self._looking = None
        for batch in [*self._waiting, *self._admitted, *self._running]:
            self.reads.answers.put(batch, NodeStopped())

    @property
    def _has_room(self) -> bool:
        most = self.context.settings.bounds.long_queries
        return not self._is_draining and len(self._admitted) + len(self._running) < most

    def _take(self, batch: ReadBatch, results: list[Outcome]) -> None:
        is_admitted = batch in self._admitted
        self._admitted.pop(batch, None)
        if not is_admitted:
            batch.answer = partial(self._answered, batch, batch.answer)
            if self._waiting or not self._has_room:
                self._waiting[batch] = None
                return
        replica = self.context.replica
        try:
            queries = [
                (at, self.context.calls.run("decode", replica.codec.decode, batch.queries[at]))
                for at, result in enumerate(results)
                if result is LONG
            ]
            view = self.context.calls.run("read_view", replica.read_view)
        except Exception as error:
            failed = replica.query_outcome(error)
            self.reads.answers.put(batch, [failed if each is LONG else each for each in results])
            return
        if view is None:
            self._is_draining = bool(self._running)
            self._waiting[batch] = None
            self._waiting.move_to_end(batch, last=False)
            self._admit()
            return
        job = self._running[batch] = _Job(batch, view, results, deque(queries))
        self._run(job)
        if self._looking is None:
            self._looking = self.context.reactor.callLater(LOOK_SECONDS, self._look)

    def _run(self, job: _Job) -> None:
        reactor = self.context.reactor
        ran = deferToThreadPool(reactor, reactor.getThreadPool(), self._ask, job)
        ran.addCallback(lambda _: self._ran(job))

    def _ask(self, job: _Job) -> None:
        """Ask the view for a slice of time; this alone runs in another thread."""
        clock, found = self.context.clock, job.found
        end = clock() + SLICE_SECONDS
        while job.queries and not job.batch.answered and (not found or clock() < end):
            at, query = job.queries.popleft()
            try:
                found.append((at, job.view.query(query, job.batch.deadline - clock())))
            except BaseException as error:
                found.append((at, error))

    def _encode(self, job: _Job) -> None:
        """Turn what the thread has found into results, as far as there is room."""
        while job.found and job.size_bytes < ANSWERS_BYTES:
            at, answer = job.found.popleft()
            job.results[at] = self.context.replica.query_outcome(answer)
            job.size_bytes += len(job.results[at][1])

    def _ran(self, job: _Job) -> None:
        batch = job.batch
        if not batch.answered:
            self._encode(job)
            if job.queries and job.size_bytes < ANSWERS_BYTES:
                self._run(job)
                return
            self.reads.answers.put(batch, [LATER if each is LONG else each for each in job.results])
        del self._running[batch]
        self._is_draining = self._is_draining and bool(self._running)
        if not self._running and self._looking is not None:
            self._looking.cancel()
            self._looking = None
        self._admit()
        self.context.turns.schedule()
        self.context.calls.run("read_view", job.view.close)

    def _answered(
        self, batch: ReadBatch, answer: Answered, result: list[Outcome] | RaftError
    ) -> None:
        """Pass on the answer to a batch, whatever ended it: results, its deadline or its caller."""
        job = self._running.get(batch)
        if job is not None:
            if isinstance(result, Timeout):
                self._encode(job)
                result = [TOO_LONG if each is LONG else each for each in job.results]
            # Last, because what an interrupted query gives is no answer.
            job.view.interrupt()
        elif isinstance(result, Timeout) and batch in self._waiting:
            most = self.context.settings.bounds.long_queries
            result = Timeout(False, f"other long queries were running; {most} may run at once")
        self._waiting.pop(batch, None)
        self._admitted.pop(batch, None)
        self._admit()
        answer(result)

    def _admit(self) -> None:
        while self._waiting and self._has_room and self.context.turns.is_open:
            batch, _ = self._waiting.popitem(last=False)
            if batch.is_abandoned:
                self.reads.answers.put(batch, NotAppended("the caller has gone"))
            elif not batch.answered:
                self._admitted[batch] = None
                self.reads.postpone(batch, is_slow=False)
            self.context.turns.schedule()

    def _look(self) -> None:
        self._looking = self.context.reactor.callLater(LOOK_SECONDS, self._look)
        for batch in list(self._running):
            if batch.is_abandoned:
                batch.finish(NotAppended("the caller has gone"))
