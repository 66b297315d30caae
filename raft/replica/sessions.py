"""Sessions: they make a command take effect once, even if its client sends it many times.

A client opens a session by an entry and numbers its commands. The replica remembers the
result of each number until the client confirms it, and answers copies from memory.
All of this is part of the replicated state: it changes by entries alone, and by the cluster
time that they carry, so that every server forgets the same thing at the same entry.

Invariants:

- The sessions stand in the order of their last use in the log, so `touched_us` never falls
  from one to the next: the first session is the next to expire, or to make room.
- A session's `results` hold numbers from `kept_from` on, and `kept_from` >= `low_mark`.
  A number is executed only if it is at least `kept_from` and not among the results, and
  is among them from then on until `kept_from` has passed it: it never executes again.
- Nothing depends on which entries are applied in one slice.

In a snapshot the first slice of the section is the limits: [timeout in microseconds, sessions,
results, bytes of results]. Each other slice is an array of sessions, the one unused for longest
first: [id, time of the last use in microseconds, low mark, lowest number kept, [[number, code,
result], ...]]. The code is empty for a result, and else an error's, with its facts as the result.

The rules kept here; T is the shortest election timeout:

S1  A session is opened by an entry of the log, and named by its index and a number that the
    client drew.
S2  A command has a number in its session. Whether it was carried out is decided when it is
    applied, on every server alike; a repeated one gets the first one's result.
S3  Sessions end by their number and by cluster time, the same on every server.
S4  They are part of snapshots and digests.
S5  A state machine with its own disk saves them in the same transaction as its state.
S6  A refusal by the state machine is a result like any other.
S7  A client repeats a command under its number until it has an answer or its time is over.
S8  A copy of a command that is still in progress waits for the first one's result.
S9  Commands of a session are appended in the order of their numbers.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from itertools import repeat
from operator import itemgetter
from typing import Final

import msgspec
from attrs import Factory, define, field
from twisted.logger import Logger

from raft.codec import UNREADABLE
from raft.errors import InvariantViolated, ResultDropped, StaleSequence, StateMachineFailed
from raft.formats.records import (
    Kind,
    SessionLimits,
    decode_registration,
    decode_sessions,
    session_id,
)
from raft.replica.outcomes import Result

WARNING_SECONDS: Final = 60.0
"""The shortest pause between two warnings that sessions made room."""

SLICE_RESULTS: Final = 2000
"""The most sessions and results in a slice of a snapshot, but for the last session."""

SLICE_BYTES: Final = 256 * 1024
"""A slice of a snapshot ends after this number of bytes of results."""

_NEVER: Final = 1 << 63
_ABSENT: Final[Result] = ("", b"")
_content: Final = itemgetter(1)

_log = Logger()


@define(eq=False)
class Session:
    """One client's session.

    Attributes:
        id: as `raft.formats.records.session_id`.
        touched_us: the cluster's time at its last entry.
        low_mark: the client has confirmed all results below it.
        kept_from: results below it are not kept: it is the low mark, or more if there were
            more results than are kept.
        results: by sequence number.
        size_bytes: of the results.
        view: the number of the newest view when this object was made; older views do not
            hold it.
        order: grows with each use on this server; only the order of two values has a meaning.
    """

    id: bytes
    touched_us: int
    low_mark: int = 0
    kept_from: int = 0
    results: dict[int, Result] = Factory(dict)
    size_bytes: int = 0
    view: int = 0
    order: int = 0
    _end: int | None = field(default=None, init=False)
    """Above every number among the results; None until `is_above_all` needs it."""

    def is_above_all(self, sequence: int) -> bool:
        """Tell whether no result of this or a higher number is kept.

        Then the results from it on may be kept at once: the limits drop the same ones as they would
        one by one, and no number that is still to come.
        """
        if self._end is None:
            self._end = max(self.results, default=0) + 1
        return sequence >= self._end

    def keep(self, sequence: int, outcomes: list[Result], limits: SessionLimits) -> None:
        """Keep the outcomes of the numbers from `sequence` on, within `limits`."""
        results, size_bytes = self.results, self.size_bytes
        for outcome in outcomes:
            results[sequence] = outcome
            size_bytes += len(outcome[1])
            sequence += 1
        self.size_bytes = size_bytes
        if self._end is not None and sequence > self._end:
            self._end = sequence
        if size_bytes > limits.results_bytes or len(results) > limits.results:
            self.keep_within(limits)

    def raise_low_mark(self, low_mark: int) -> None:
        """Forget the results below `low_mark`, which is above the present one."""
        self.low_mark = low_mark
        if low_mark > self.kept_from:
            self._drop_below(low_mark)

    def keep_within(self, limits: SessionLimits) -> None:
        """Drop the results of the lowest numbers until the rest is within `limits`."""
        results = self.results
        while len(results) > limits.results or self.size_bytes > limits.results_bytes:
            # Nearly always the lowest one: commands come in the order of their numbers.
            lowest = self.kept_from if self.kept_from in results else min(results)
            self._drop_below(lowest + 1)

    def _drop_below(self, kept_from: int) -> None:
        results = self.results
        if kept_from - self.kept_from <= len(results):
            dropped: Iterable[int] = range(self.kept_from, kept_from)
        else:
            # A mark may leap by any number; the results are bounded.
            dropped = [sequence for sequence in results if sequence < kept_from]
        gone = map(results.pop, dropped, repeat(_ABSENT))
        self.size_bytes -= sum(map(len, map(_content, gone)))
        self.kept_from = kept_from

    def refusal(self, sequence: int) -> StaleSequence | ResultDropped:
        """Return why `sequence`, which is below `kept_from`, is not executed."""
        return StaleSequence() if sequence < self.low_mark else ResultDropped()


class _Form(msgspec.Struct, array_like=True, frozen=True):
    """A session in a snapshot."""

    id: bytes
    touched_us: int
    low_mark: int
    kept_from: int
    results: list[tuple[int, str, bytes]]


_encode = msgspec.msgpack.Encoder().encode
_decode_limits = msgspec.msgpack.Decoder(SessionLimits).decode
_decode_slice = msgspec.msgpack.Decoder(list[_Form]).decode


@define(eq=False)
class Sessions:
    """All sessions of a replica.

    Attributes:
        limits: in force since the newest registration that brought some.
        evicted_count: the sessions that made room for others, on this server since its start.
        expired_count: the sessions that were not used for too long.
        warned_count: the evicted sessions that `warn` has told of.
    """

    _ended: Callable[[bytes, bytes], None]
    """Called with the reason, one word, and the id of each session that ended."""
    limits: SessionLimits = SessionLimits()
    evicted_count: int = 0
    expired_count: int = 0
    warned_count: int = 0
    _warned_at: float = field(default=-WARNING_SECONDS, init=False)
    _by_id: OrderedDict[bytes, Session] = field(factory=OrderedDict, init=False)
    _due_us: int = field(default=_NEVER, init=False)
    """No session expires before this time, which may be too early."""
    _view: int = field(default=0, init=False)
    _open_views: int = field(default=0, init=False)
    _order: int = field(default=0, init=False)

    def __len__(self) -> int:
        return len(self._by_id)

    def __iter__(self) -> Iterator[Session]:
        """Yield the sessions, the one unused for longest first. Change nothing meanwhile."""
        return iter(self._by_id.values())

    def get(self, session: bytes) -> Session | None:
        """Return the session with that id, without using it. Do not change it."""
        return self._by_id.get(session)

    def applied_end(self, session: bytes, last_applied: int) -> int:
        """Return the number after the highest one of a session that may have been applied.

        Of an ended session any number may have been. A session that opens after
        `last_applied` has none yet.
        """
        found = self._by_id.get(session)
        if found is not None:
            # Numbers are applied in their order, so the newest result is the highest one's.
            return max(found.kept_from, next(reversed(found.results), -1) + 1)
        opened = int.from_bytes(session[:8], "little")
        return _NEVER if opened <= last_applied else 0

    def apply(self, kind: int, index: int, now_us: int, payload: bytes) -> bytes:
        """Apply an entry that opens, renews or closes sessions; return its result, encoded.

        The result of a registration is [index, timeout in microseconds, results, their bytes]: the
        session's index and the limits in force. The result of the others tells for each session
        that they name whether it was there.

        Raises:
            BadRecord: `payload` does not belong to that kind; nothing is changed.
            InvariantViolated: entries of this kind concern no session.
        """
        if kind == Kind.REGISTER:
            registration = decode_registration(payload)
            self.register(index, registration.nonce, now_us, registration.limits)
            limits = self.limits
            return _encode((index, limits.timeout_us, limits.results, limits.results_bytes))
        named = decode_sessions(payload)
        if kind == Kind.KEEP_ALIVE:
            return _encode([self.touch(each, now_us) is not None for each in named])
        if kind == Kind.CLOSE_SESSION:
            return _encode([self.close(each, now_us) for each in named])
        raise InvariantViolated(f"entry {index} is of kind {kind}, which is no session's")

    def register(
        self, index: int, nonce: bytes, now_us: int, limits: SessionLimits | None
    ) -> Session:
        """Open the session of the registration at `index`; sessions beyond the limit make room."""
        if limits is not None and limits != self.limits:
            self.limits = limits
            self._due_us = 0
        self.expire(now_us)
        self._order += 1
        session = Session(session_id(index, nonce), now_us, view=self._view, order=self._order)
        self._by_id[session.id] = session
        self._due_us = min(self._due_us, now_us + self.limits.timeout_us)
        while len(self._by_id) > self.limits.sessions:
            oldest, _ = self._by_id.popitem(last=False)
            self.evicted_count += 1
            self._ended(b"evicted", oldest)
        return session

    def touch(self, session: bytes, now_us: int) -> Session | None:
        """Use a session: return it, free to be changed, or None if there is none.

        Before that, all sessions expire that are due at `now_us`; it may be one of them.
        """
        if now_us > self._due_us:
            self.expire(now_us)
        found = self._by_id.get(session)
        if found is None:
            return None
        if self._open_views and found.view < self._view:
            found = self._by_id[session] = _copy(found, self._view)
        found.touched_us = now_us
        self._order += 1
        found.order = self._order
        self._by_id.move_to_end(session)
        return found

    def close(self, session: bytes, now_us: int) -> bool:
        """End a session by its client's wish; tell whether there was one."""
        self.expire(now_us)
        if self._by_id.pop(session, None) is None:
            return False
        self._ended(b"closed", session)
        return True

    def would_expire(self, now_us: int) -> bool:
        """Tell whether `expire` would end a session at this time."""
        if now_us <= self._due_us or not self._by_id:
            return False
        return now_us > next(iter(self._by_id.values())).touched_us + self.limits.timeout_us

    def expire(self, now_us: int) -> None:
        """End the sessions that were not used for longer than the timeout [RULES S3]."""
        if now_us <= self._due_us:
            return
        timeout_us = self.limits.timeout_us
        by_id = self._by_id
        while by_id:
            oldest = next(iter(by_id.values()))
            if now_us <= oldest.touched_us + timeout_us:
                self._due_us = oldest.touched_us + timeout_us
                return
            del by_id[oldest.id]
            self.expired_count += 1
            self._ended(b"expired", oldest.id)
        self._due_us = _NEVER

    def warn(self, now: float) -> None:
        """Log now and then how many sessions made room; `now` is in monotonic seconds."""
        if now - self._warned_at < WARNING_SECONDS:
            # A cluster with too many clients would log it with every registration.
            return
        count = self.evicted_count - self.warned_count
        self._warned_at, self.warned_count = now, self.evicted_count
        _log.warn(
            "{count} sessions of clients made room for new ones: there are more than {limit};"
            " raise the limit, or let clients close theirs",
            count=count,
            limit=self.limits.sessions,
        )

    @property
    def is_untouched(self) -> bool:
        """Whether a snapshot has nothing to hold."""
        return not self._by_id and self.limits == SessionLimits()

    def view(self) -> SessionsView:
        """Return the present sessions as slices; this copies a list of references.

        A session that is used while a view is open is copied first.
        """
        self._view += 1
        self._open_views += 1
        return SessionsView(self, self.limits, list(self._by_id.values()))

    def view_closed(self) -> None:
        """Note that a view is closed."""
        self._open_views -= 1

    def restore(self, slices: Iterable[bytes]) -> None:
        """Replace everything by the slices of a `view`; no slice at all means no sessions.

        Raises:
            StateMachineFailed: these bytes are no sessions.
        """
        incoming = iter(slices)
        first = next(incoming, None)
        try:
            self.limits = SessionLimits() if first is None else _decode_limits(first)
            restored = [form for chunk in incoming for form in _decode_slice(chunk)]
        except UNREADABLE as error:
            raise StateMachineFailed(f"the snapshot's sessions cannot be read: {error}") from error
        self.load(
            Session(
                form.id,
                form.touched_us,
                form.low_mark,
                form.kept_from,
                {sequence: (code, content) for sequence, code, content in form.results},
                sum(len(content) for _, _, content in form.results),
            )
            for form in restored
        )

    @property
    def newest_order(self) -> int:
        """The `order` of the newest use."""
        return self._order

    def used_since(self, order: int) -> Iterator[Session]:
        """Yield the sessions that were used after `order`, newest first. Change nothing."""
        for session in reversed(self._by_id.values()):
            if session.order <= order:
                return
            yield session

    def load(self, sessions: Iterable[Session], newest_order: int = 0) -> None:
        """Replace the sessions by others, given with the one unused for longest first.

        Uses are numbered from above `newest_order` on; these sessions first.
        """
        self._order = max(self._order, newest_order)
        self._by_id.clear()
        # The first use of any session finds those that are due.
        self._due_us = 0
        for session in sessions:
            self._order += 1
            session.order = self._order
            session.view = self._view
            self._by_id[session.id] = session


def _copy(session: Session, view: int) -> Session:
    return Session(
        session.id,
        session.touched_us,
        session.low_mark,
        session.kept_from,
        session.results.copy(),
        session.size_bytes,
        view,
    )


class SessionsView:
    """The sessions at one moment: the limits, then sessions, each slice a MessagePack array.

    A session that is used meanwhile is copied first, so these stay as they are. Close a view that
    is given up; one without any reference closes itself.
    """

    __slots__ = ("_limits", "_owner", "_position", "_sessions")

    def __init__(self, owner: Sessions, limits: SessionLimits, sessions: list[Session]) -> None:
        self._owner: Sessions | None = owner
        self._limits: SessionLimits | None = limits
        self._sessions = sessions
        self._position = 0

    def __iter__(self) -> SessionsView:
        return self

    def __next__(self) -> bytes:
        limits, self._limits = self._limits, None
        if limits is not None:
            return _encode(limits)
        forms: list[_Form] = []
        count = size = 0
        sessions, position = self._sessions, self._position
        while position < len(sessions) and count < SLICE_RESULTS and size < SLICE_BYTES:
            session = sessions[position]
            position += 1
            results = [(number, code, each) for number, (code, each) in session.results.items()]
            forms.append(
                _Form(session.id, session.touched_us, session.low_mark, session.kept_from, results)
            )
            count += 1 + len(results)
            size += session.size_bytes
        self._position = position
        if not forms:
            self.close()
            raise StopIteration
        return _encode(forms)

    def close(self) -> None:
        """End the reading."""
        owner, self._owner = self._owner, None
        if owner is not None:
            self._sessions = []
            owner.view_closed()

    def __del__(self) -> None:
        self.close()
