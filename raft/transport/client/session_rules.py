"""The rules of a client's session, which all clients share. It uses no I/O, clock or Twisted.

`ClientSession` assigns sequence numbers, and `verdict` says what an error means for a command. The
queues in `raft/batching/` and `raft/blocking/` decide when a batch is sent.

- A command gets its number when it is first sent, and is resent with that number [RULES S7].
- A command is *in doubt* once an attempt may have reached the log. From then on it never gets
  another number, because it could then be applied twice.
- Each batch tells the cluster the *low mark*: the lowest number whose answer the client still
  awaits. The cluster appends a number only if all numbers from the low mark up to it have arrived
  [S9].
- A command whose caller has given up is not resent. If an earlier command is still unanswered, that
  leaves a *hole* in the numbers. No later command is sent until the low mark has passed the hole.

The blocking client can get a `KeyboardInterrupt` at any line of this module. An interrupt may skip
sequence numbers, but must never let a number be used twice.
"""

from __future__ import annotations

from bisect import insort
from typing import Final, NamedTuple

from attrs import define, field

from raft.errors import CommandError, CommandFailed, OutcomeUnknown, ResultDropped, StaleSequence
from raft.numbering import Numbering, OpenedSession, SavedSession, SessionCall
from raft.transport.client.retry_rules import Meaning, meaning, outcome

PART: Final = 4
"""A batch that does not fit is split only if at least 1/PART of the session's window is free.

Otherwise a full window would be refilled with ever smaller boxes.
"""


class Decision(NamedTuple):
    """What becomes of a command after an attempt has failed.

    Attributes:
        error: the error for its caller, or None if the command is sent again.
        in_doubt: whether this attempt or an earlier one may be in the log.
        has_ended: whether the session is gone. A command that is sent again then needs a new one.
    """

    error: BaseException | None
    in_doubt: bool
    has_ended: bool = False


def verdict(error: BaseException, in_doubt: bool) -> Decision:
    """Judge an attempt that got `error`. If `in_doubt`, an earlier one may be in the log."""
    what = meaning(error)
    if what is Meaning.ENDED:
        # Only this session could have recognized an earlier attempt.
        return Decision(outcome(error, True) if in_doubt else None, in_doubt, True)
    if what is not Meaning.FINAL:
        return Decision(None, in_doubt or what is Meaning.DOUBT)
    # These come from the state machine or the session table, so they hold for every attempt.
    if isinstance(error, CommandError | CommandFailed | StaleSequence | ResultDropped):
        return Decision(error, in_doubt)
    return Decision(outcome(error, in_doubt), in_doubt)


def is_partial(has_results: bool, error: BaseException | None) -> bool:
    """Return whether `error` only stands for results that did not fit into the response.

    The node has not failed then, and is asked for the rest.
    """
    return has_results and type(error) is OutcomeUnknown


@define(eq=False)
class ClientSession:
    """The client-side state of one session. A batch is given as its first number and its size.

    Attributes:
        resumed: whether the session was opened before the application restarted. Any command may
            have been sent back then, so one that finds the session gone may have been applied.
        in_doubt: whether new commands may repeat ones that were sent before that restart, and so
            are in doubt before their first attempt.
        ended: whether the cluster has reported that the session is gone.
    """

    numbering: Numbering
    resumed: bool = False
    in_doubt: bool = False
    ended: bool = False
    _holes: list[int] = field(factory=list, init=False)
    """The first number of each batch that was dropped above the low mark, in order."""

    @classmethod
    def resuming(cls, saved: SavedSession) -> ClientSession:
        """Return the session that the application has saved before its restart."""
        opened = OpenedSession(saved.id, saved.timeout_seconds, saved.results, 0)
        return cls(Numbering(opened, saved.next_sequence), resumed=True, in_doubt=True)

    @property
    def saved(self) -> SavedSession:
        """The state from which a restarted application can resume the session."""
        opened, following = self.numbering.opened, self.numbering.next_sequence
        return SavedSession(opened.id, following, opened.results, opened.timeout_seconds)

    def call(self, sequence: int, count: int) -> SessionCall:
        """Return the `SessionCall` for a batch. It gets new numbers if its `sequence` is 0."""
        numbering = self.numbering
        if sequence:
            return SessionCall(numbering.opened.id, sequence, numbering.low_mark)
        return numbering.next(count)

    def call_alone(self, count: int) -> SessionCall:
        """Number a new batch, and give up all earlier ones. Its first number is the low mark."""
        numbering = self.numbering
        numbering.answered(numbering.low_mark, numbering.next_sequence - numbering.low_mark)
        return numbering.next(count)

    def dropped(self, sequence: int, count: int) -> None:
        """Count a batch as answered, although it may never reach the log; see `may_send`."""
        self.numbering.answered(sequence, count)
        if sequence > self.numbering.low_mark:
            insort(self._holes, sequence)

    def may_send(self, sequence: int) -> bool:
        """Return whether `sequence` may be sent, because no lower number was abandoned unanswered.

        An abandoned number stops blocking once the session's low mark has passed it.
        """
        holes = self._holes
        while holes and holes[0] < self.numbering.low_mark:
            holes.pop(0)
        return not holes or sequence < holes[0]

    def may_renumber(self, in_doubt: bool) -> bool:
        """Return whether an unanswered command may be sent with another number, or session."""
        return not (in_doubt or self.resumed)

    def fitting(self, count: int) -> int:
        """Return how many of `count` new commands fit into the session's limit on cached results.

        If not all fit and little capacity is left, the result is 0, which avoids tiny batches.
        """
        room = self.numbering.room
        if count <= room:
            return count
        return room if room * PART >= self.numbering.opened.results else 0
