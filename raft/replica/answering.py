"""Answering: queries to the machine's state of this moment, which change nothing."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

from raft.codec import WIDE_BYTES, collector_paused
from raft.errors import CommandError, CommandFailed, Overloaded, Refused
from raft.interfaces import (
    ILongQueryStateMachine,
    IPreparingStateMachine,
    IReadView,
    LongQuery,
    Value,
)
from raft.replica.error_facts import class_name, encoded_error
from raft.replica.outcomes import NOTHING, Result
from raft.replica.state import ReplicaState

ANSWERS_BYTES: Final = 16 << 20
"""After this number of bytes of answers, the queries that were asked together get no more."""
ANSWERS_SECONDS: Final = 0.05
"""Nor do they after this time: the node does nothing else meanwhile."""
LATER: Final = encoded_error(Overloaded("the answers before this one were too much; ask again"))
LONG: Final[Result] = ("LONG", b"")
"""Stands in the place of an answer that must come from a read view; it is never sent."""


class AnsweringReplica(ReplicaState):
    """A replica that answers queries."""

    @cached_property
    def _prepare(self) -> Callable[[Value, bool], bool] | None:
        is_preparing = IPreparingStateMachine.providedBy(self.machine)
        return IPreparingStateMachine(self.machine).prepare if is_preparing else None

    @cached_property
    def _quick_query(self) -> Callable[[Value], Value] | None:
        has_views = ILongQueryStateMachine.providedBy(self.machine)
        return ILongQueryStateMachine(self.machine).quick_query if has_views else None

    def read_view(self) -> IReadView | None:
        """Return a view of the current state, for the queries that `answers` called LONG."""
        return ILongQueryStateMachine(self.machine).read_view()

    def query(self, payload: bytes) -> Result:
        """Answer a query from the current state.

        A query changes nothing, so no exception of the machine stops the node: any other than
        `CommandError` becomes `CommandFailed` with the class name. Limits are checked.
        """
        if self._failure is not None:
            raise self._failure
        return self._answer(payload) or NOTHING

    def answers(
        self, payloads: Sequence[bytes], may_work: bool = True, only_quick: bool = False
    ) -> list[Result] | None:
        """Answer queries as `query` does, from one state; None if the machine needs another turn.

        Without `may_work` it prepares nothing for that: this turn had enough to do.
        After `ANSWERS_BYTES` of answers, or `ANSWERS_SECONDS`, the other queries are
        refused, to be asked again. With `only_quick`, an answer may be `LONG`.
        """
        if self._failure is not None:
            raise self._failure
        prepare, ask = self._prepare, self._quick_query if only_quick else None
        found: list[Result] = []
        size_bytes, deadline = 0, self._clock() + ANSWERS_SECONDS
        for payload in payloads:
            if size_bytes >= ANSWERS_BYTES or self._clock() >= deadline:
                found.append(LATER)
                continue
            if len(payload) > WIDE_BYTES:
                with collector_paused():
                    answer = self._answer(payload, prepare, may_work, ask)
            else:
                answer = self._answer(payload, prepare, may_work, ask)
            if answer is None:
                return None
            size_bytes += len(answer[1])
            found.append(answer)
        return found

    def _answer(
        self,
        payload: bytes,
        prepare: Callable[[Value, bool], bool] | None = None,
        may_work: bool = True,
        ask: Callable[[Value], Value] | None = None,
    ) -> Result | None:
        """Return the outcome of a query; None if `prepare` needs another turn for it."""
        try:
            try:
                query = self.codec.decode(payload, may_outline=self.encoded is not None)
            except Refused as error:
                return encoded_error(error)
            if prepare is not None and not _is_ready(prepare, query, may_work):
                return None
            if self.encoded is not None:
                return "", self.encoded.encoded_answer(query)
            answer = self.machine.query(query) if ask is None else ask(query)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            is_long = ask is not None and isinstance(error, LongQuery)
            return LONG if is_long else self.query_outcome(error)
        return self.query_outcome(answer)

    def query_outcome(self, answer: Value | BaseException) -> Result:
        """Return the outcome of a query from what the machine returned or raised."""
        try:
            if isinstance(answer, CommandError):
                return encoded_error(answer)
            if isinstance(answer, BaseException):
                raise answer
            if answer is None:
                return NOTHING
            code, content = self._outcomes.encoded(answer)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            self._outcomes.log_unforeseen(error, self.last_applied)
            return encoded_error(CommandFailed(class_name(error)))
        # A query applies nothing, so an answer that cannot be encoded is a failure.
        return CommandFailed.code if code else "", content


def _is_ready(prepare: Callable[[Value, bool], bool], query: Value, may_work: bool) -> bool:
    try:
        return prepare(query, may_work)
    except Exception:
        # The query itself will report the error.
        return True
