"""Numbers for the commands of a session: they make it safe to send a command again.

A client of a session gives each command a number of its own, and the same one when
it sends it again; with each command it tells the lowest number without an answer. This module has
the values for that, and a `Numbering` that keeps the account of one session. Nothing
here waits, and nothing knows of a network: `RaftClient` uses it, and so may an application
that embeds a node.

    opened = await node.open_session()
    numbering = Numbering(opened)
    call = numbering.next()
    result = await node.write(command, session=call)     # again with the same call, if need be
    numbering.answered(call.sequence)
"""

from __future__ import annotations

from typing import Final

from attrs import define, field, frozen

from raft.errors import BadCommand, BadConfiguration, Overloaded

SESSION_BYTES: Final = 16
"""The length of a session's id."""

FIRST_SEQUENCE: Final = 1
"""The number of a session's first command."""

SEQUENCE_END: Final = 1 << 63
"""Sequence numbers are below this."""


def checked_session(session: object) -> bytes:
    """Return a session's id; raise `BadCommand` if it is none."""
    if not isinstance(session, bytes) or len(session) != SESSION_BYTES:
        raise BadCommand(
            f"session is {session!r}; give the {SESSION_BYTES} bytes that opening it gave"
        )
    return session


@frozen
class SessionCall:
    """The place of commands: a session, the number of the first one, and the low mark.

    Commands that are written together have consecutive numbers.

    Attributes:
        id: the session's, 16 bytes.
        sequence: the number of the (first) command.
        low_mark: the lowest number for which the caller has no answer yet. A cancelled command
            counts as answered.

    Raises:
        BadCommand: one of them has a wrong type or value.
    """

    id: bytes
    sequence: int
    low_mark: int

    def __attrs_post_init__(self) -> None:
        """Refuse values that make no sense."""
        checked_session(self.id)
        for name, number in (("sequence", self.sequence), ("low_mark", self.low_mark)):
            # A bool would be a number too.
            if type(number) is not int or not 0 <= number < SEQUENCE_END:
                raise BadCommand(f"{name} is {number!r}; give a whole number, 0 or more")


@frozen
class OpenedSession:
    """A session as it was opened.

    Attributes:
        id: 16 bytes that name it, to any node of the cluster.
        timeout_seconds: the session ends after this time without a command or a keep-alive.
        results: the number of results that the servers keep for it: with more commands without
            answers, the result of a repeated one may be lost.
        results_bytes: the number of bytes of these results.
    """

    id: bytes
    timeout_seconds: float
    results: int
    results_bytes: int


@frozen
class SavedSession:
    """What an application saves to go on with a session after its own restart.

    Save it before a write, and after the restart repeat all commands since then, in their order,
    before anything else is written. Once all are answered, further commands count as new ones.

    The numbers fit only if each write got one. If a write was not applied, or was cancelled before
    it was sent, wait until the others have ended, and save again. A repeated command keeps its
    number even if its call times out or is cancelled; written once more with the same client, it
    is a new command. To repeat it again, make a new client with the saved session.

    `close(keep_session=True)` leaves the session for a program that stops before it is done.

    Attributes:
        id: 16 bytes.
        next_sequence: the number that the next command will have.
        results: the number of results that the cluster keeps for the session.
        timeout_seconds: the lifetime of the session without a command.

    Raises:
        BadConfiguration: one of them has a wrong type or value.
    """

    id: bytes
    next_sequence: int
    results: int = 1000
    timeout_seconds: float = 3600.0

    def __attrs_post_init__(self) -> None:
        """Refuse values that no client saved."""
        if not isinstance(self.id, bytes) or len(self.id) != SESSION_BYTES:
            raise BadConfiguration(f"session: id is {self.id!r}; give the {SESSION_BYTES} bytes")
        for name, least in (("next_sequence", FIRST_SEQUENCE), ("results", 1)):
            number = getattr(self, name)
            if type(number) is not int or number < least:
                raise BadConfiguration(f"session: {name} is {number!r}; give {least} or more")
        if not self.timeout_seconds > 0:
            raise BadConfiguration(f"session: timeout_seconds is {self.timeout_seconds!r}")


@define(eq=False)
class Numbering:
    """The account of one session: the numbers that were given out, and those that are answered.

    Rules for an application that writes with it:

    - Keep one account for a session. Two would give two commands one number, and the second
      command would get the result of the first.
    - Tell it each answer, of any kind, and each command that is given up. Otherwise `next`
      raises `Overloaded` after `results` commands.
    - A cancelled write counts as answered. It was not applied if it was cancelled in the reactor
      turn in which it was written; later its outcome is unknown.
    - Commands are appended in the order of their numbers. One that comes early waits for the
      others for half a second and is then refused as `NotAppended`, as are later ones: write
      them again, the lowest number first.
    - A silent session ends after `timeout_seconds`. Any command keeps it, and so does
      `keep_sessions` every third of that time. Close it with `close_sessions`.
    - After a restart, begin with the saved session and `next_sequence`, and the same command.
    - After `SessionExpired`, open another session. The command was not applied if no copy of it
      was sent before; otherwise its outcome is unknown.
    - An error describes one copy. `NotApplied` after an `OutcomeUnknown` leaves the command
      unknown.

    Invariant: every number below `low_mark` is answered, and `low_mark` itself is not;
    `low_mark` <= `next_sequence`.

    Attributes:
        opened: the session.
        next_sequence: the number that the next command gets. An application that goes on
            with a session after its own restart gives the one it saved.
    """

    opened: OpenedSession
    next_sequence: int = FIRST_SEQUENCE
    low_mark: int = field(init=False)
    _answered: dict[int, int] = field(factory=dict, init=False)
    """Runs of answered numbers above the low mark: the first of each, and its end."""

    def __attrs_post_init__(self) -> None:
        """Begin with every number below the next one answered."""
        self.low_mark = self.next_sequence

    @property
    def room(self) -> int:
        """The number of commands that may get numbers before earlier ones are answered.

        It never exceeds the results that the servers keep: so no result is dropped of a
        command that may still be sent again.
        """
        return max(0, self.low_mark + self.opened.results - self.next_sequence)

    def next(self, count: int = 1) -> SessionCall:
        """Give out the next `count` numbers.

        Raises:
            Overloaded: too many commands have no answer: the result of one could be dropped
                before it is answered; see `room`.
        """
        if count > self.room:
            raise Overloaded(
                f"{self.next_sequence - self.low_mark} commands of the session have no answer; "
                f"it keeps {self.opened.results} results"
            )
        call = SessionCall(self.opened.id, self.next_sequence, self.low_mark)
        self.next_sequence += count
        return call

    def again(self, call: SessionCall) -> SessionCall:
        """Return `call` with the present low mark, to send its commands once more."""
        return SessionCall(call.id, call.sequence, max(call.low_mark, self.low_mark))

    def answered(self, sequence: int, count: int = 1) -> None:
        """Count `count` numbers from `sequence` on as answered, or as given up for good.

        A number that is told twice, or was never given out, is ignored.
        """
        end = min(sequence + count, self.next_sequence)
        if end <= self.low_mark:
            return
        runs = self._answered
        runs[sequence] = max(end, runs.get(sequence, 0))
        if sequence > self.low_mark:
            return
        self.low_mark = end
        # Runs are nearly always answered as they were given out, so that one begins where
        # another ends; only other answers need a search.
        while runs:
            end = runs.pop(self.low_mark, 0)
            if end > self.low_mark:
                self.low_mark = end
            elif not self._pass_overlapping():
                return

    def _pass_overlapping(self) -> bool:
        """Drop runs that begin below the low mark; raise it, and return True, if one reaches on."""
        runs, low_mark = self._answered, self.low_mark
        begun = [first for first in runs if first < low_mark]
        self.low_mark = max([low_mark, *(runs.pop(first) for first in begun)])
        return self.low_mark > low_mark
