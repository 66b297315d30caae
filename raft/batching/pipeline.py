"""The logic of one `write_many`, without I/O: what to send next, and when to stop.

Commands are taken from the iterable in *chunks*. The session of the node or client that sends a
chunk retries it and keeps the order. A new chunk is taken only when the caller has consumed the
outcomes of an earlier one, so memory is bounded and a slow consumer slows down the writes.

Each chunk has the whole timeout. The first chunk has one command, and the size then adapts to the
latency, so a slow state machine or link never gets more than it can answer well within the timeout.
Large results make the chunks smaller too.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any, Final

import msgspec
from attrs import Factory, define, field, frozen

from raft.errors import (
    BadCommand,
    BadConfiguration,
    BulkWriteStopped,
    NotApplied,
    OutcomeUnknown,
    PeerRefused,
    RaftError,
    Refused,
    ResultDropped,
    Timeout,
    cause_of,
)

FLIGHT_COMMANDS: Final = 3000
"""The limit on commands in flight. It leaves some of a session's 4,096 results to other writes."""

FLIGHT_BYTES: Final = 1 << 20
"""The size limit that the chunks in flight share. Each may exceed its share by one command.

Their results should not be larger either, because a session stores this much for retries by
default.
"""

QUEUEING_SHARE: Final = 0.1
"""The share of the timeout by which a chunk may take longer than the fastest one."""

GROWTH: Final = 4
"""The factor by which a chunk may be larger than the last one that was answered."""

TAKING_SECONDS: Final = 0.02
"""A chunk is closed after this time, so a slow iterable delays neither writes nor the reactor."""


@frozen
class Chunk:
    """A run of consecutive commands that are sent together.

    Attributes:
        payloads: the commands that could be encoded, which may be none.
        refused: the errors of the others, by their offset in the chunk.
    """

    payloads: list[bytes]
    refused: dict[int, RaftError]
    taken_at: float


@define(eq=False)
class Pipeline:
    """The state of one `write_many`.

    Attributes:
        typed: converts a result to the application's type, or is None. It may raise a `RaftError`.
        depth: the number of chunks that may be in flight.
        taken: the number of commands that were taken from the iterable.
        ready: the outcomes that the caller has not consumed yet, oldest first.
        is_acknowledged: whether the caller knows that not all commands may have been written.
    """

    _commands: Iterable[object]
    _encode: Callable[[object], bytes]
    _clock: Callable[[], float]
    timeout_seconds: float
    typed: Callable[[Any], Any] | None = None
    depth: int = 2
    taken: int = field(default=0, init=False)
    ready: deque[Any] = field(factory=deque, init=False)
    is_acknowledged: bool = field(default=False, init=False)
    _last: tuple[object, object] = field(default=(None, None), init=False)
    _rest: Iterator[object] | None = field(
        default=Factory(lambda self: iter(self._commands), takes_self=True), init=False
    )
    _in_flight: deque[Chunk] = field(factory=deque, init=False)
    _settled: int = field(default=0, init=False)
    _chunk_commands: int = field(default=1, init=False)
    _quickest_seconds: float = field(default=math.inf, init=False)
    _unknown: list[int] = field(factory=list, init=False)
    _not_applied: list[int] = field(factory=list, init=False)
    _failure: RaftError | None = field(default=None, init=False)
    _raised: Exception | None = field(default=None, init=False)

    def __attrs_post_init__(self) -> None:
        """Refuse a string, each of whose characters would be written as a command."""
        if isinstance(self._commands, str | bytes):
            raise BadCommand("commands is one string; give a list of commands, or call write")

    @property
    def unknown(self) -> list[int]:
        """The positions of commands that may or may not be applied, as far as the caller knows."""
        consumed = self._settled - len(self.ready)
        return [at for at in self._unknown if at < consumed] + list(range(consumed, self.taken))

    @property
    def is_stopped(self) -> bool:
        """Whether no further command will be taken."""
        return self._rest is None

    @property
    def has_failed(self) -> bool:
        """Whether an error has stopped it that concerns more than its own command."""
        return self._failure is not None

    @property
    def has_unseen_stop(self) -> bool:
        """Whether only the error of `finish` is left, and the caller may know nothing of it."""
        return self.has_failed and not (self.ready or self._in_flight or self.is_acknowledged)

    def note_last_outcome(self, outcome: object) -> None:
        """Keep the outcome that a loop is about to get, for `is_last_outcome_raised`."""
        self._last = outcome, getattr(outcome, "__traceback__", None)

    @property
    def is_last_outcome_raised(self) -> bool:
        """Whether the program has raised that outcome, and so does not take it for a success."""
        outcome, traceback = self._last
        return isinstance(outcome, RaftError) and outcome.__traceback__ is not traceback

    def stop(self) -> None:
        """Stop taking commands."""
        self._rest = None

    def take(self) -> list[bytes] | None:
        """Read and encode the next chunk of commands, and return its payloads for sending.

        The result is None if the pipeline has stopped or `depth` chunks are in flight. It is an
        empty list if no command of the chunk could be encoded. Every chunk needs a call of
        `settle`. An `Exception` from the iterable stops the pipeline, and `finish` raises it.
        """
        if self._rest is None or len(self._in_flight) >= self.depth:
            return None
        payloads: list[bytes] = []
        refused: dict[int, RaftError] = {}
        try:
            if not self._fill(self._rest, payloads, refused):
                self.stop()
        except Exception as error:
            self._raised = error
            self.stop()
        except BaseException:
            self.stop()
            raise
        if not payloads and not refused:
            return None
        self.taken += len(payloads) + len(refused)
        self._in_flight.append(Chunk(payloads, refused, self._clock()))
        return payloads

    def _fill(
        self, commands: Iterator[object], payloads: list[bytes], refused: dict[int, RaftError]
    ) -> bool:
        """Encode the commands of one chunk, and return whether the iterable may have more."""
        encode, clock, count = self._encode, self._clock, self._chunk_commands
        left_bytes, deadline = FLIGHT_BYTES // self.depth, clock() + TAKING_SECONDS
        for command in islice(commands, count):
            try:
                payload = encode(command)
            except RaftError as error:
                refused[len(payloads) + len(refused)] = error
            else:
                payloads.append(payload)
                left_bytes -= len(payload)
            if left_bytes <= 0 or clock() > deadline:
                return True
        return len(payloads) + len(refused) == count

    def settle(self, outcomes: list[Any]) -> None:
        """Record the result or `RaftError` of each payload of the oldest chunk in flight.

        The outcomes are added to `ready`, and the size of the next chunk is adapted. An error that
        concerns more than its own command, such as a timeout, stops the pipeline.
        """
        chunk = self._in_flight.popleft()
        if chunk.payloads:
            seconds = self._clock() - chunk.taken_at
            self._resize(len(outcomes) + len(chunk.refused), seconds, _size_of(outcomes))
        if self.typed is not None:
            outcomes = [_converted(self.typed, each) for each in outcomes]
        for offset, error in chunk.refused.items():
            outcomes.insert(offset, error)
        if _has_errors(outcomes):
            for position, each in enumerate(outcomes, self._settled):
                if isinstance(each, RaftError) and not _concerns_one_command(each):
                    self._fail(position, each)
                elif isinstance(each, BadCommand) and each._is_inexact:
                    # A wrong type is a mistake of the program, which a loop must not hide.
                    self.stop()
                    self._failure = self._failure or each
        self._settled += len(outcomes)
        self.ready += outcomes

    def interrupted(self) -> None:
        """Give the chunks in flight an unknown outcome, because their answers will not be read."""
        self.stop()
        self.is_acknowledged = True
        while self._in_flight:
            error = OutcomeUnknown("the call was interrupted")
            self.settle([error] * len(self._in_flight[0].payloads))

    def _resize(self, count: int, seconds: float, result_bytes: int) -> None:
        self._quickest_seconds = min(self._quickest_seconds, seconds)
        allowed_seconds = self._quickest_seconds + QUEUEING_SHARE * self.timeout_seconds
        factor = GROWTH if seconds * GROWTH <= allowed_seconds else allowed_seconds / seconds
        most = min(FLIGHT_COMMANDS, count * FLIGHT_BYTES // result_bytes) // self.depth
        self._chunk_commands = max(1, min(round(count * factor), most))

    def _fail(self, position: int, error: RaftError) -> None:
        self.stop()
        self._failure = self._failure or error
        is_definite = isinstance(error, NotApplied | Refused) or (
            isinstance(error, Timeout) and not error.appended
        )
        (self._not_applied if is_definite else self._unknown).append(position)

    def finish(self) -> None:
        """Raise the error that ended the `write_many` early, if there is one.

        Call it after the last outcome. A second call raises nothing.
        """
        error = self.stop_error() if self.has_failed else self._raised
        self._failure = self._raised = None
        if error is not None:
            raise error

    def stop_error(self, preface: str = "") -> BulkWriteStopped:
        """Return the error that describes a `write_many` that has failed."""
        stopped = BulkWriteStopped(
            f"{preface}of {self.taken} commands taken, {len(self._unknown)} have an unknown "
            f"outcome and {len(self._not_applied)} were not applied; "
            f"{cause_of(self._failure or RaftError())}"
        )
        stopped.taken = self.taken
        stopped.unknown, stopped.not_applied = tuple(self._unknown), tuple(self._not_applied)
        stopped.__cause__, stopped.__context__ = self._failure, self._raised
        return stopped

    def results(self, outcomes: list[Any], stopped: BulkWriteStopped | None = None) -> list[Any]:
        """Return the last `outcomes` if all are results; else raise `BulkWriteStopped` with them.

        `stopped` is what `finish` has raised.
        """
        if stopped is None and not _has_errors(outcomes):
            return outcomes
        numbered = enumerate(outcomes, self.taken - len(outcomes))
        errors = {at: each for at, each in numbered if isinstance(each, RaftError)}
        if stopped is None:
            at, first = next(iter(errors.items()))
            stopped = BulkWriteStopped(
                f"of {self.taken} commands, {len(errors)} ended with an error, the first at "
                f"position {at}; {cause_of(first)}"
            )
            stopped.taken, stopped.__cause__ = self.taken, first
        stopped.outcomes = outcomes
        stopped.refused = tuple(
            at for at, it in errors.items() if isinstance(it, Refused) and _concerns_one_command(it)
        )
        raise stopped


def _has_errors(outcomes: list[Any]) -> bool:
    return any(issubclass(kind, RaftError) for kind in set(map(type, outcomes)))


def require_session(has_sessions: bool) -> None:
    """Raise `BadConfiguration` for a client that could not retry a chunk."""
    if not has_sessions:
        raise BadConfiguration("sessions: write_many needs a client with sessions=True")


def _size_of(outcomes: list[Any]) -> int:
    """Estimate the encoded size of results. Errors and unknown objects count as one byte."""
    try:
        return len(msgspec.msgpack.encode(outcomes, enc_hook=lambda _: None))
    except (TypeError, ValueError, OverflowError, RecursionError):
        return 1


def _concerns_one_command(error: RaftError) -> bool:
    """Return whether `error` concerns only its own command, so that later ones can succeed."""
    if isinstance(error, PeerRefused | BadConfiguration):
        return False
    return isinstance(error, Refused | ResultDropped)


def _converted(typed: Callable[[Any], Any], outcome: Any) -> Any:
    try:
        return outcome if isinstance(outcome, RaftError) else typed(outcome)
    except RaftError as error:
        return error
