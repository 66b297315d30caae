"""Validates the commands and queries that a client has sent, and queues them as batches.

Commands stay encoded from the socket to the log. They are validated first, because an entry that
cannot be decoded would reach every node. The results are packed into one response.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from attrs import define, field

from raft.codec import Codec
from raft.errors import NotAppended, RaftError
from raft.formats.records import Kind, session_payloads
from raft.interfaces import PLAIN_TERMS, ReadTerms, Stated, StatedAnswer
from raft.node.context import NodeContext, Serving
from raft.node.frontend.forwarding import Forwarder
from raft.node.frontend.joined_boxes import JoinedReads, JoinedWrites
from raft.node.frontend.named_callers import NamedCaller
from raft.node.frontend.withheld_results import WithheldResults
from raft.node.requests.answers import TOO_LARGE, Answered, Outcome, nobody, pack_outcomes
from raft.node.requests.batches import Batch, SequenceRange
from raft.node.requests.outcome_collector import OutcomeCollector, outcome_of
from raft.node.requests.pending import PendingRequests
from raft.node.requests.reads import ReadBatch
from raft.numbering import SessionCall


def packing(answer: StatedAnswer) -> Callable[[list[Outcome] | RaftError], None]:
    """Return a callback that packs a batch's outcomes and passes them to `answer`."""

    def packed(result: list[Outcome] | RaftError) -> None:
        answer(result if isinstance(result, RaftError) else pack_outcomes(result))

    return packed


def _packing_with_index(
    answer: StatedAnswer, batches: list[Batch]
) -> Callable[[list[Outcome] | RaftError], None]:
    """Return a callback that packs outcomes for `answer`, with the last command's log index."""

    def stated(result: list[Outcome] | RaftError) -> None:
        end = max(batch.end for batch in batches)
        if isinstance(result, RaftError) or not end:
            packing(answer)(result)
        else:
            answer(Stated(pack_outcomes(result), end - 1))

    return stated


def _numbered(
    commands: list[bytes], refused: dict[int, Outcome], session: SessionCall
) -> list[bytes]:
    """Return the commands that were not refused, each with its session header in front.

    A refused command still uses up its sequence number, so the others keep theirs.
    """
    payloads = session_payloads(session.id, session.sequence, session.low_mark, commands)
    if not refused:
        return payloads
    return [payload for at, payload in enumerate(payloads) if at not in refused]


def ranges_of(
    parts: list[list[bytes]], count: int, refused: dict[int, Outcome], session: SessionCall
) -> Iterator[SequenceRange]:
    """Yield the sequence range of each part of a box of `count` commands in `session`.

    The number of a refused command belongs to the part before it, or else to the first part.

    `refused` has the positions of the commands that failed validation, and so are in no part.
    """
    accepted = [at for at in range(count) if at not in refused] if refused else range(count)
    begin = reached = 0
    for part in parts:
        reached += len(part)
        end = accepted[reached] if reached < len(accepted) else count
        whole = end - begin == len(part)
        yield SequenceRange(
            session.id, session.sequence + begin, session.sequence + end, session.low_mark, whole
        )
        begin = end


@define(eq=False)
class ClientRequests:
    """Validates clients' writes and reads, and queues or forwards them.

    Attributes:
        take: queues a batch of queries, or refuses it; it is `Routing.read_batch`.
        only_queues: returns whether a command would only queue, as for a lock that is taken. Such a
            command is not urgent, and can share a later fsync. None if the machine cannot tell.
        may_read_locally: returns whether the node has a state from which to answer local reads.
    """

    context: NodeContext
    serving: Serving
    pending: PendingRequests
    forwarder: Forwarder
    codec: Codec
    take: Callable[[ReadBatch], None]
    only_queues: Callable[[bytes], bool] | None
    may_read_locally: Callable[[], bool] = lambda: True
    _writes: JoinedWrites = field(init=False)
    _reads: JoinedReads = field(init=False)
    _withheld: WithheldResults = field(init=False)
    """The results that did not fit into their response, kept for the clients' retries."""

    def __attrs_post_init__(self) -> None:
        """Create the components that batch single requests and keep oversized results."""
        self._writes = JoinedWrites(self.context, self.pending)
        self._reads = JoinedReads(self.context, self.pending, self.take)
        self._withheld = WithheldResults(self.context.clock)

    def write_batch(
        self,
        commands: list[bytes],
        timeout_seconds: float,
        answer: StatedAnswer,
        with_index: bool = False,
        session: SessionCall | None = None,
        caller: NamedCaller | None = None,
    ) -> None:
        """Validate and queue commands, or forward them to the leader if `forward` is set.

        `answer` is called once, with the packed outcomes or with an error for all commands. An
        invalid command gets an error as its own outcome. `NodeStopped` and `Overloaded` may also be
        raised.
        """
        if not self.serving.is_on:
            raise self.serving.stopped()
        if self._withheld.kept and self._answers_retry(session, commands, answer):
            return
        overloaded = self.pending.backlog.refusal(timeout_seconds, len(commands))
        if overloaded is not None:
            # Refuse before any work is done, because an overload causes many refusals.
            raise overloaded
        check = self.codec.check if caller is None else caller.check
        forwards = self.forwarder.is_needed
        # Such commands of several requests can share a batch, since each needs only its result.
        if len(commands) == 1 and session is None and not (with_index or forwards):
            if self._passes(commands[0], answer, check):
                self._writes.write(commands[0], timeout_seconds).waiting.append(answer)
            return
        deadline = self.context.clock() + timeout_seconds
        accepted, refused = checked(commands, check)
        if forwards and (session is not None or (accepted and (caller or not refused))):
            # The leader must see every sequence number of a session, even those of invalid
            # commands.
            self.forwarder.write_batch(
                commands, timeout_seconds, answer, with_index, session, caller
            )
        elif not accepted:
            packing(answer)([refused[at] for at in sorted(refused)])
            if session is not None:
                # Queue an empty batch for these numbers, so that later ones are still in order.
                ranges = ranges_of([[]], len(commands), refused, session)
                self._write_in_session([Batch([], deadline, nobody)], ranges)
        else:
            self._append(commands, accepted, refused, deadline, answer, with_index, session, caller)

    def _append(
        self,
        commands: list[bytes],
        accepted: list[bytes],
        refused: dict[int, Outcome],
        deadline: float,
        answer: StatedAnswer,
        with_index: bool,
        session: SessionCall | None,
        caller: NamedCaller | None,
    ) -> None:
        """Write the accepted commands of a box, in parts that share one answer."""
        batches: list[Batch] = []
        notify = _packing_with_index(answer, batches) if with_index else packing(answer)
        if session is not None:
            accepted = _numbered(commands, refused, session)
            if len(commands) > 1:
                notify = partial(self._withheld.answer, session, commands, notify)
        parts = parts_of(accepted)
        # Register all parts before queueing any, because a part may be answered immediately.
        for at, answered in enumerate(gathered(notify, refused, parts)):
            batches.append(Batch(parts[at], deadline, answered))
        if caller is not None:
            for batch in batches:
                batch.caller = caller.name
        if session is None:
            for batch in batches:
                self.pending.write(batch)
        else:
            if self.only_queues is not None and len(commands) == 1:
                batches[0].lingers = self.only_queues(commands[0])
            ranges = ranges_of(parts, len(commands), refused, session)
            self._write_in_session(batches, ranges)

    def _answers_retry(
        self, session: SessionCall | None, commands: list[bytes], answer: StatedAnswer
    ) -> bool:
        """Answer a retry with results that were too large for the first response, if any are kept.

        Returns whether the request was answered.
        """
        outcomes = None if session is None else self._withheld.retried(session, commands)
        if outcomes is not None:
            answer(Stated(pack_outcomes(outcomes), self.context.replica.last_applied))
        return outcomes is not None

    def _passes(self, payload: bytes, answer: StatedAnswer, check: Callable[[bytes], None]) -> bool:
        """Return whether the only item of a box is valid. If not, pass the error to `answer`."""
        try:
            check(payload)
        except RaftError as error:
            answer(pack_outcomes([outcome_of(error)]))
            return False
        return True

    def _write_in_session(self, batches: list[Batch], ranges: Iterable[SequenceRange]) -> None:
        """Queue the parts of a box in order. Once one is refused, refuse all later ones."""
        refused = False
        for batch, sequence_range in zip(batches, ranges, strict=True):
            batch.kind = Kind.SESSION_COMMAND
            batch.sequence_range = sequence_range
            if refused:
                batch.finish(NotAppended("an earlier command of the same session was refused"))
            else:
                self.pending.write(batch)
                refused = batch.answered

    def read_batch(
        self, queries: list[bytes], timeout_seconds: float, terms: ReadTerms, answer: StatedAnswer
    ) -> None:
        """Queue queries with the consistency in `terms`, and pass their results to `answer`.

        The results are packed, and come with the index and age of the state that was read, except
        for a single query with the default terms. Raises `NodeStopped` if the node is not serving.
        """
        if not self.serving.is_on:
            raise self.serving.stopped()
        if len(queries) == 1 and terms is PLAIN_TERMS:
            if self._passes(queries[0], answer, self.codec.check):
                self._reads.read(queries[0], timeout_seconds, answer)
            return
        deadline = self.context.clock() + timeout_seconds
        accepted, refused = checked(queries, self.codec.check)
        if not accepted:
            packing(answer)([refused[at] for at in sorted(refused)])
            return
        turns, has_limit = self.context.turns, terms.min_index or terms.max_age_seconds is not None
        is_simple = terms.consistency == "local" and not (has_limit or refused) and turns.may_answer
        # Only a turn keeps an answer within the budget.
        is_simple = is_simple and not self.context.answer_budget.unsent_bytes
        if is_simple and self.may_read_locally() and turns.answer(accepted, answer):
            return

        def notify(result: list[Outcome] | RaftError) -> None:
            if isinstance(result, RaftError):
                answer(result)
            else:
                packed = pack_outcomes(result, TOO_LARGE)
                answer(Stated(packed, batch.index, batch.age_seconds))

        (take,) = gathered(notify, refused, [accepted])
        batch = ReadBatch(accepted, deadline, take, terms, caller=answer)
        self.take(batch)


PART_BYTES = 1 << 20
"""The maximum size of one part of a box, which bounds the size of messages to followers."""


def checked(
    payloads: list[bytes], check: Callable[[bytes], None]
) -> tuple[list[bytes], dict[int, Outcome]]:
    """Return the payloads that pass `check`, and the outcomes of the others by position."""
    try:
        for payload in payloads:
            check(payload)
    except RaftError:
        return _sorted_out(payloads, check)
    return payloads, {}


def _sorted_out(
    payloads: list[bytes], check: Callable[[bytes], None]
) -> tuple[list[bytes], dict[int, Outcome]]:
    refused: dict[int, Outcome] = {}
    for position, payload in enumerate(payloads):
        try:
            check(payload)
        except RaftError as error:
            refused[position] = outcome_of(error)
    return [each for at, each in enumerate(payloads) if at not in refused], refused


def parts_of(payloads: list[bytes]) -> list[list[bytes]]:
    """Cut `payloads` into parts of at most `PART_BYTES`, at least one payload each."""
    if len(payloads) == 1 or sum(map(len, payloads)) <= PART_BYTES:
        return [payloads]
    parts = []
    begin = size_bytes = 0
    for at, payload in enumerate(payloads):
        size_bytes += len(payload)
        if size_bytes > PART_BYTES and at > begin:
            parts.append(payloads[begin:at])
            begin, size_bytes = at, len(payload)
    return [*parts, payloads[begin:]]


def gathered(
    answer: Answered, refused: dict[int, Outcome], parts: list[list[bytes]]
) -> list[Answered]:
    """Return a callback for each part, which together give `answer` one combined result.

    `refused` has the outcomes of the commands that are in no part, by their position in the result.
    """
    if len(parts) == 1 and not refused:
        return [answer]
    collector = OutcomeCollector(answer, refused)
    return [collector.part(len(part)) for part in parts]
