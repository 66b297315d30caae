"""The sessions whose next command needs a migration that has not begun.

Only the commands of one session have an order. So its requests leave the queue together, and the
other sessions go on. The requests without a session count as one session.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any, Final

from attrs import Factory, define

from raft.node.context import NodeContext
from raft.objects.migration_retry import REPEATS
from raft.objects.node.fork import words_of
from raft.objects.node.requests import Request

WAIT_SECONDS: Final = 10.0
"""A command that needs a migration waits until its timeout is near. But it holds up the other
commands of its session only for this long, once in a term, and then fails. This covers the restart
of the last node, or a change of the leader.
"""
TIMER_MARGIN_SECONDS: Final = 0.001
MOST_SESSIONS: Final = 10_000
"""How many sessions are remembered. One that is forgotten may wait again."""


@define(eq=False)
class _Parked:
    """The requests of one session.

    Attributes:
        wait_end: the end of the session's `WAIT_SECONDS`.
        resume_at: the time at which the requests return to the queue.
    """

    wait_end: float
    requests: list[Request] = Factory(list)
    resume_at: float = math.inf


@define(eq=False)
class Parking:
    """Holds requests until the switch comes, or until one of their session can wait no longer."""

    context: NodeContext
    sessions: dict[bytes, _Parked] = Factory(dict)
    _waits: dict[bytes, float] = Factory(dict)
    _waiting_methods: set[str] = Factory(set)
    _resume_at: float = math.inf
    _timer: Any = None

    @property
    def is_due(self) -> bool:
        """Whether a session can wait no longer."""
        return bool(self.sessions) and self.context.clock() >= self._resume_at

    def park(self, method: str, session: bytes, requests: Iterable[Request]) -> list[Request]:
        """Take and return all queued requests of a session, or none if there is no time to wait."""
        now = self.context.clock()
        if session not in self._waits and len(self._waits) >= MOST_SESSIONS:
            del self._waits[next(iter(self._waits))]
        parked = _Parked(self._waits.setdefault(session, now + WAIT_SECONDS))
        self._waiting_methods.add(method)
        for each in requests:
            self._append(parked, each)
            if parked.resume_at <= now:
                return []
        self.sessions[session] = parked
        self._wake_by(parked.resume_at)
        return parked.requests

    def add(self, request: Request) -> None:
        """Take a further request of a parked session."""
        self._append(parked := self.sessions[request.session], request)
        self._wake_by(parked.resume_at)

    def release(self, *, only_due: bool = False) -> list[Request]:
        """Give up sessions, and return their requests in the order of each."""
        limit = self.context.clock() if only_due else math.inf
        due = [session for session, it in self.sessions.items() if it.resume_at <= limit]
        requests = [each for session in due for each in self.sessions.pop(session).requests]
        self._cancel_timer()
        self._resume_at = math.inf
        self._wake_by(min((it.resume_at for it in self.sessions.values()), default=math.inf))
        return requests

    def renew(self) -> None:
        """Allow each session another wait, in a new term or after a switch or restore."""
        self._waits.clear()
        self._waiting_methods.clear()

    def _append(self, parked: _Parked, request: Request) -> None:
        parked.requests.append(request)
        # The timeout of an answered request no longer matters.
        limit = math.inf if request.batch.answered else request.urgent_at
        if not self._may_wait_longer(request):
            limit = min(limit, parked.wait_end)
        parked.resume_at = min(parked.resume_at, limit)

    def _may_wait_longer(self, request: Request) -> bool:
        """Return whether all commands of a request need the migration, and will not be repeated.

        An asynchronous client cannot repeat a command without changing the order. A blocking proxy
        can, and its client could not send the other threads' commands while this request waits.
        """
        if not request.session or request.batch.answered:
            return False
        calls = (words_of(self.context.replica, each, True) for each in request.payloads)
        return all(map(self._must_wait, calls))

    def _must_wait(self, words: object) -> bool:
        match words:
            case [_, _, dict(terms)] if REPEATS in terms:
                return False
            case [str(method), *_]:
                return method in self._waiting_methods
        return False

    def _wake_by(self, time: float) -> None:
        if time < self._resume_at:
            self._resume_at = time
            self._cancel_timer()
            # With a short timeout, the next heartbeat would come too late for the refusal.
            seconds = max(0, time - self.context.clock()) + TIMER_MARGIN_SECONDS
            self._timer = self.context.reactor.callLater(seconds, self.context.turns.request_checks)

    def _cancel_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
