"""`Queries`, which answers queries from a replica's current state."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

from raft.codec import WIDE_BYTES, Codec, collector_paused
from raft.errors import (
    BadCommand,
    CommandError,
    CommandFailed,
    NodeStopped,
    Overloaded,
    Refused,
    UnknownCommand,
)
from raft.interfaces import IReadView, IStateMachine, LongQuery, Value
from raft.replica.damage import DamageAlarm
from raft.replica.error_facts import class_name, encoded_error
from raft.replica.machine import Machine
from raft.replica.outcomes import NOTHING, Outcomes, Result

ANSWERS_BYTES: Final = 16 << 20
"""Once a batch's answers reach this size, its remaining queries are refused with `LATER`."""
ANSWERS_SECONDS: Final = 0.05
"""The same limit in time, because the node does nothing else while it answers a batch."""
LATER: Final = encoded_error(
    Overloaded("earlier queries in the batch used up its size or time limit; retry")
)
LONG: Final[Result] = ("LONG", b"")
"""A placeholder for an answer that must come from a read view. It is never sent to a client."""


class Queries:
    """Decodes queries, asks the state machine, and encodes its answers.

    Attributes:
        answers_bytes: the size limit of a batch's answers. A node with little memory lowers it.
        answered_bytes: the size of what `answers` has last returned.
    """

    def __init__(
        self,
        resolved: Machine,
        codec: Codec,
        outcomes: Outcomes,
        damage: DamageAlarm,
        clock: Callable[[], float],
        log_exception: Callable[[BaseException], None],
    ) -> None:
        """Take the replica's own parts. `log_exception` gets what a query raises unexpectedly."""
        self._resolved, self._codec = resolved, codec
        self._machine: IStateMachine = resolved.instance
        self._encoded = resolved.encoded
        self._outcomes, self._damage = outcomes, damage
        self._clock, self._log_exception = clock, log_exception
        self.answers_bytes, self.answered_bytes = ANSWERS_BYTES, 0

    @cached_property
    def _prepare(self) -> Callable[[Value, bool], bool] | None:
        machine = self._resolved.preparing
        return None if machine is None else machine.prepare

    @cached_property
    def _quick_query(self) -> Callable[[Value], Value] | None:
        machine = self._resolved.long_queries
        return None if machine is None else machine.quick_query

    def read_view(self) -> IReadView | None:
        """Return a view of the current state, on which slow queries can run in another thread.

        The result is None without an `ILongQueryStateMachine`, and may be None while other views
        are open.
        """
        machine = self._resolved.long_queries
        return None if machine is None else machine.read_view()

    def query(self, payload: bytes) -> Result:
        """Return the encoded outcome of an encoded query, from the current state.

        A query changes nothing, so an exception from the state machine does not stop the node. Any
        exception other than `CommandError` becomes `CommandFailed` with the class name. The codec's
        limits are checked. Only damage of the state machine's files stops the node.
        """
        return self._answer(payload) or NOTHING

    def answers(
        self, payloads: Sequence[bytes], may_work: bool = True, only_quick: bool = False
    ) -> list[Result] | None:
        """Answer queries from one state; return None if preparing them needs another turn.

        If `may_work` is false, this turn has no time left, and the state machine does no
        preparation. After `answers_bytes` of answers or `ANSWERS_SECONDS`, the remaining queries
        are refused, to be retried. With `only_quick`, a slow query gets the placeholder `LONG`,
        and must be answered from a read view in another thread.
        """
        prepare, ask = self._prepare, self._quick_query if only_quick else None
        found: list[Result] = []
        size_bytes, most_bytes, clock = 0, self.answers_bytes, self._clock
        deadline = clock() + ANSWERS_SECONDS
        for payload in payloads:
            if size_bytes >= most_bytes or clock() >= deadline:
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
        self.answered_bytes = size_bytes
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
                query = self._codec.decode(payload, may_outline=self._encoded is not None)
            except BadCommand as error:
                return encoded_error(error if self._codec.keeps_nothing else _for_query(error))
            except Refused as error:
                return encoded_error(error)
            if prepare is not None and not _is_ready(prepare, query, may_work):
                return None
            if self._encoded is not None:
                return "", self._encoded.encoded_answer(query)
            answer = self._machine.query(query) if ask is None else ask(query)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            is_long = ask is not None and isinstance(error, LongQuery)
            return LONG if is_long else self.query_outcome(error)
        return self.query_outcome(answer)

    def query_outcome(self, answer: Value | BaseException) -> Result:
        """Return the outcome of a query from what the state machine returned or raised."""
        try:
            if isinstance(answer, CommandError):
                return encoded_error(answer)
            if isinstance(answer, UnknownCommand):
                return encoded_error(BadCommand("the active version does not know this query"))
            if isinstance(answer, BaseException):
                raise answer
            if answer is None:
                return NOTHING
            return self._outcomes.encoded_answer(answer)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            if self._damage.stops_at(error):
                # Clients retry this at another node.
                return encoded_error(NodeStopped("this node's database is damaged"))
            self._log_exception(error)
            return encoded_error(CommandFailed(class_name(error)))


def _for_query(error: BadCommand) -> BadCommand:
    return BadCommand(
        "the query does not fit the type of the codec, which applies to queries too; give it a "
        f"union of the types of commands and queries, as in Codec(Add | Get) ({error.__cause__})"
    )


def _is_ready(prepare: Callable[[Value, bool], bool], query: Value, may_work: bool) -> bool:
    try:
        return prepare(query, may_work)
    except Exception:
        # The query itself will report the error.
        return True
